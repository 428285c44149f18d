//! Nobody works under a key that settles, so a call waits for it instead of giving up, even beyond its `wait`.
//!
//! Invariant: no more calls of a locker wait like this than the key admits. They stand for the rest, as a holder
//! would, so that a much-used key does not collect thousands.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::acquisition::Acquisition;
use crate::held::MAX_SETTLING_TIME;
use crate::lease::Mode;
use crate::lock::state::retry::jittered_backoff;
use crate::time::Moment;

/// The key may be free early: another permit may return, or an operator may break it.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A call's wait for settling keys.
pub(super) struct SettlingWait {
    _counted: Arc<()>,
    /// Ends a call on a key whose holders are cut off one after another.
    deadline: Moment,
    polls: u32,
}

impl Acquisition<'_> {
    /// Returns whether the call has waited, and so makes another attempt.
    pub(super) async fn wait_if_settling(&mut self) -> bool {
        let inner = &*self.locker.inner;
        let Some((index, blocker)) = &self.history.blocked_by else { return false };
        if !blocker.holder.as_ref().is_some_and(|holder| holder.is_settling()) {
            return false;
        }
        let now = inner.env.now();
        if self.settling_wait.is_none() {
            let limit = match self.request.mode {
                Mode::Exclusive => 1,
                Mode::Permits(permits) => permits.get(),
                Mode::Shared => u32::MAX,
            };
            let deadline = now + MAX_SETTLING_TIME + POLL_INTERVAL;
            let counted = inner.settling_waiters.try_add(&self.request.store_keys[*index], limit);
            self.settling_wait =
                counted.map(|counted| Box::new(SettlingWait { _counted: counted, deadline, polls: 0 }));
        }
        let Some(wait) = self.settling_wait.as_mut().filter(|wait| now < wait.deadline) else { return false };

        // The holder's release cancels the lock delay, but it may be late, or never come.
        let left = now.until(blocker.ends_at).saturating_sub(self.request.lock_delay);
        let delay = if left.is_zero() { jittered_backoff(wait.polls, inner.env.random()) } else { left };
        wait.polls += u32::from(left.is_zero());
        let until = now + delay.min(POLL_INTERVAL);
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
