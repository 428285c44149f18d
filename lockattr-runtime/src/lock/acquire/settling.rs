//! Nobody works under a key that settles, so a call waits for it instead of giving up, even beyond its `wait`.
//!
//! Invariant: no more calls of a locker wait like this than the key admits. They stand for the rest, as a holder
//! would, so that a much-used key does not collect thousands.

use std::pin::pin;
use std::time::Duration;

use super::acquisition::Acquisition;
use crate::held::MAX_SETTLING_TIME;
use crate::lease::Mode;

/// Ends a call on a key whose holders are cut off one after another.
const MAX_WAITS: u8 = 3;
/// Each further wait lasts at least this much longer. The lease may have ended, with its release still on the way.
const WAIT_STEP: Duration = Duration::from_millis(50);

impl Acquisition<'_> {
    /// Returns whether the call has waited, and so makes another attempt.
    pub(super) async fn wait_if_settling(&mut self) -> bool {
        let inner = &*self.locker.inner;
        let Some((index, blocker)) = &self.history.blocked_by else { return false };
        if !blocker.holder.as_ref().is_some_and(|holder| holder.is_settling())
            || self.waits_for_settling == MAX_WAITS
        {
            return false;
        }
        let limit = match self.request.mode {
            Mode::Exclusive => 1,
            Mode::Permits(permits) => permits.get(),
            Mode::Shared => u32::MAX,
        };
        let Some(_counted) = inner.settling_waiters.try_add(&self.request.store_keys[*index], limit) else {
            return false;
        };

        // The holder's release cancels the lock delay.
        let left = inner.env.now().until(blocker.ends_at).saturating_sub(self.request.lock_delay);
        let time = left.clamp(WAIT_STEP * self.waits_for_settling.into(), MAX_SETTLING_TIME);
        self.waits_for_settling += 1;
        let until = inner.env.now() + time;
        loop {
            // Subscribe before the check, or a shutdown between the two would leave this call asleep.
            let closed = pin!(inner.closed.notified());
            if self.check_not_shutting_down().is_err()
                || inner.with_timeout(inner.env.now().until(until), closed).await.is_none()
            {
                return true;
            }
        }
    }
}
