//! A call's part in a takeover: listing its lease, and attempting again once a dead holder's lease is released.

use super::acquisition::Acquisition;
use super::wait::wait_for_releases;
use crate::error::LockError;
use crate::lease::{Lease, Mode};
use crate::lock::engine::claim::Claim;
use crate::lock::engine::takeover;
use crate::lock::state::retry::AttemptOutcome;
use crate::store::contract::Feature;
use crate::time::Moment;

/// Each dead holder of a call's keys may cost one more attempt. The limit ends a call that keeps finding a file which
/// cannot be removed.
const MAX_ATTEMPTS_AFTER_TAKEOVER: u8 = 64;

impl Acquisition<'_> {
    /// Lists `leases` in the journal, unless they may be meant to block others after this process has ended.
    pub(super) fn add_to_journal_if_eligible(&self, leases: &[Lease]) {
        let inner = &self.locker.inner;
        if !inner.journaling.is_enabled() {
            return;
        }
        // On such a store, the lease itself is the minimum hold of a finished run.
        let is_min_hold = self.request.options.min_hold.is_some() && !inner.store.supports(Feature::Keep);
        if self.request.policy.renews && self.request.lock_delay.is_zero() && !is_min_hold {
            takeover::add_to_journal(inner, leases);
        }
    }

    /// Starts a takeover if a dead process has blocked the attempt that was sent at `sent`. Returns whether another
    /// attempt may succeed because of a takeover. A call that goes on waiting is woken by the release.
    pub(super) fn try_take_over(&self, outcome: AttemptOutcome, sent: Moment) -> bool {
        let inner = &self.locker.inner;
        if !inner.journaling.is_enabled() || !self.request.lock_delay.is_zero() {
            return false;
        }
        let holder = match (outcome, &self.history.mode_conflict, &self.history.blocked_by) {
            (_, Some((_, _, holder)), _) => holder,
            (AttemptOutcome::Taken { .. }, None, Some((_, blocker))) => &blocker.holder,
            _ => return false,
        };
        let pid = holder.as_ref().map(|holder| holder.pid);
        let needs_any_permit = matches!(self.request.mode, Mode::Permits(_));
        if pid.is_none() && !needs_any_permit {
            return false;
        }
        if takeover::release_leases_of_dead_holders(inner, &self.request.store_keys, pid, needs_any_permit) {
            return self.attempts_after_takeover < MAX_ATTEMPTS_AFTER_TAKEOVER;
        }
        // Another call's takeover may have freed the key while the response was on its way.
        self.attempts_after_takeover == 0 && takeover::has_any_release_ended_since(inner, sent)
    }

    /// Takes over if a dead process shares the key in another mode, as after a restart with other options. Returns
    /// whether the mode conflict is cleared, so that the call makes another attempt.
    pub(super) async fn try_clear_mode_conflict(&mut self, outcome: AttemptOutcome, sent: Moment) -> bool {
        if !self.try_take_over(outcome, sent) {
            return false;
        }
        self.record_attempt_in_wait_queue(outcome, sent, self.locker.inner.env.now());
        let is_released = self.wait_for_takeover(outcome).await.is_ok();
        if is_released {
            self.history.mode_conflict = None;
        }
        is_released
    }

    /// Waits until the dead holders' leases on this call's keys are released, so that it makes another attempt. Returns
    /// the `Busy` error if that takes too long, as it does for a pinned key or in an outage.
    pub(super) async fn wait_for_takeover(&mut self, outcome: AttemptOutcome) -> Result<(), LockError> {
        self.attempts_after_takeover += 1;
        let inner = &self.locker.inner;
        let keys = &self.request.store_keys;
        let leases = self.claim.as_ref().map(Claim::leases);
        let is_released = wait_for_releases(inner, || takeover::wait_deadline(inner, keys, leases)).await;
        self.retry_or_fail_busy(outcome, is_released)
    }
}
