//! Second looks at a rejected or failed attempt, before the call waits or gives up.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::acquisition::Acquisition;
#[cfg(feature = "cron")]
use super::scheduled::ScheduledCall;
use super::wait::{OWN_RELEASE_TIMEOUT, wait_for_releases};
use crate::error::LockError;
use crate::held::MAX_SETTLING_TIME;
use crate::held::validity::Validity;
use crate::lease::{Lease, Mode, Record, RecordState};
use crate::lock::call_sites::{Warning, warn_once};
use crate::lock::engine::claim::Claim;
use crate::lock::engine::inner::LockerInner;
use crate::lock::engine::one_shot::Retry;
use crate::lock::engine::takeover;
use crate::lock::state::retry::{AttemptOutcome, jittered_backoff};
use crate::observe::jobs::warn_of_early_call;
use crate::store::contract::Feature;
use crate::time::Moment;

/// A call is early if at most a tenth of its `min_hold`, and at most this, remains when it arrives.
const MAX_EARLINESS: Duration = Duration::from_secs(60);
/// The key may be free early: another permit may return, or an operator may break it.
const SETTLING_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Each dead holder of a call's keys may cost one more attempt. The limit ends a call that keeps finding a file which
/// cannot be removed.
const MAX_ATTEMPTS_AFTER_TAKEOVER: u8 = 64;
/// An attempt's timeout wakes its task. A longer delay than this is not the scheduler's.
const MAX_SCHEDULING_DELAY: Duration = Duration::from_millis(500);

/// What the minimum hold that blocks a call means for that call.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum HoldVerdict {
    /// None blocks it, or one of the call's keys has none.
    #[default]
    NotDone,
    /// The hold is this job's, but the call has come for the next run.
    Early,
    Done,
}

/// Whether the finished run that blocks a call has done that call's work, so that waiting is pointless.
///
/// Invariant: if in doubt, the call keeps waiting.
impl Acquisition<'_> {
    /// Whether the call should find out what the minimum hold behind `outcome` means. Otherwise it waits anyway.
    pub(super) fn needs_verdict(&mut self, outcome: AttemptOutcome, sent: Moment) -> bool {
        let (AttemptOutcome::Taken { .. }, Some((_, blocker))) = (outcome, &self.history.blocked_by) else {
            return false;
        };
        if !blocker.is_done || blocker.window.is_some() {
            // The hold that the call was early for is over.
            self.was_early |= std::mem::take(&mut self.verdict) == HoldVerdict::Early;
            return false;
        }
        let options = self.request.options;
        options.stop_if_done || options.rerun_failed || sent >= self.retry.deadline()
    }

    pub(super) async fn judge_min_hold(&mut self, sent: Moment) {
        let Some((index, blocker)) = &self.history.blocked_by else { return };
        let ends_at = blocker.ends_at;
        if !self.are_other_keys_kept(*index, sent).await {
            self.verdict = HoldVerdict::NotDone;
            return;
        }
        let options = self.request.options;
        let margin = (options.min_hold.unwrap_or_default() / 10).min(MAX_EARLINESS);
        // Some stores end a hold late, which must not make it look like a later one.
        let since = if self.verdict == HoldVerdict::Early {
            self.locker.inner.env.now()
        } else {
            self.request.started
        };
        let is_early = self.stops_at_min_hold()
            && !self.was_early
            && !options.wait.limit().is_zero()
            && ends_at <= since + margin;
        if is_early {
            warn_once(self.request.call_site, Warning::EarlyCall, || {
                warn_of_early_call(&self.request.key_names[0]);
            });
        }
        self.verdict = if is_early { HoldVerdict::Early } else { HoldVerdict::Done };
    }

    /// Jobs that share a key differ in their other keys, and a store only reports the first one that is unavailable.
    async fn are_other_keys_kept(&mut self, blocked: usize, sent: Moment) -> bool {
        let inner = &self.locker.inner;
        let timeout = self.retry.attempt_timeout(sent);
        for (_, key) in self.request.store_keys.iter().enumerate().filter(|(index, _)| *index != blocked) {
            let record = inner.send_one_shot(Retry::Once, timeout, || inner.store.inspect(key)).await;
            if !matches!(record, Ok(Some(Record { state: RecordState::Kept { .. }, is_paused: false, .. }))) {
                return false;
            }
        }
        true
    }

    /// A call with a window may be early for the next one, and the window keeps it from repeating this run.
    fn stops_at_min_hold(&self) -> bool {
        self.request.options.stop_if_done && self.request.options.once_per.is_none()
    }

    /// Whether to stop waiting because a finished run blocks the key, for another `remaining`.
    pub(super) fn is_waiting_pointless(&self, remaining: Duration, now: Moment) -> bool {
        // If the store's clock is off, its window can end before the wait does. The next grant would repeat the run.
        #[cfg(feature = "cron")]
        if let Some((_, blocker)) = &self.history.blocked_by
            && let Some((call, used)) = ScheduledCall::of(&self.request).zip(blocker.window.as_deref())
        {
            return !call.is_for_earlier_time(used);
        }
        let outlasts_wait = self.retry.deadline() < now + remaining;
        match self.verdict {
            HoldVerdict::Done => {
                self.stops_at_min_hold() || self.request.options.rerun_failed && outlasts_wait
            }
            HoldVerdict::Early => outlasts_wait,
            HoldVerdict::NotDone => false,
        }
    }
}

/// A call's wait for settling keys.
pub(super) struct SettlingWait {
    _counted: Arc<()>,
    /// Ends a call on a key whose holders are cut off one after another.
    deadline: Moment,
    polls: u32,
}

/// Nobody works under a key that settles, so a call waits for it instead of giving up, even beyond its `wait`.
///
/// Invariant: no more calls of a locker wait like this than the key admits. They stand for the rest, as a holder
/// would, so that a much-used key does not collect thousands.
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
            let deadline = now + MAX_SETTLING_TIME + SETTLING_POLL_INTERVAL;
            let counted = inner.settling_waiters.try_add(&self.request.store_keys[*index], limit);
            self.settling_wait =
                counted.map(|counted| Box::new(SettlingWait { _counted: counted, deadline, polls: 0 }));
        }
        let Some(wait) = self.settling_wait.as_mut().filter(|wait| now < wait.deadline) else { return false };

        // The holder's release cancels the lock delay, but it may be late, or never come.
        let left = now.until(blocker.ends_at).saturating_sub(self.request.lock_delay);
        let delay = if left.is_zero() { jittered_backoff(wait.polls, inner.env.random()) } else { left };
        wait.polls += u32::from(left.is_zero());
        let until = now + delay.min(SETTLING_POLL_INTERVAL);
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

/// A call's part in a takeover: listing its lease, and attempting again once a dead holder's lease is released.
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

/// Attempts that fail because their call was not being polled, as in a buffered stream with a slow consumer.
///
/// Invariant: such an attempt is repeated only if the store responds to a request from the keeper.
impl Acquisition<'_> {
    /// Whether the attempt that was to time out at `deadline` has failed at `now`, and the caller's absence may be why.
    ///
    /// A later attempt with `once_per` could use the next window. The limit ends a call that is never polled in time.
    pub(super) fn has_failed_unpolled(
        &self,
        outcome: AttemptOutcome,
        sent: Moment,
        deadline: Moment,
        now: Moment,
    ) -> bool {
        let has_failed = match outcome {
            AttemptOutcome::Granted { remaining } => {
                Validity::from_grant(self.request.policy, sent, now, remaining, 0).deadline() <= now
            }
            AttemptOutcome::Failed { .. } => true,
            AttemptOutcome::Taken { .. } | AttemptOutcome::Spent => false,
        };
        has_failed
            && now.since(deadline) > MAX_SCHEDULING_DELAY
            && self.request.options.once_per.is_none()
            && self.unpolled_attempts < u8::MAX
    }

    /// Prepares another attempt. Returns `false` if the store is failing too, so that this attempt counts.
    pub(super) async fn start_over(&mut self, outcome: AttemptOutcome, sent: Moment) -> bool {
        let inner = &self.locker.inner;
        self.unpolled_attempts += 1;
        // The waiters behind this call must not report its failure as their own.
        self.record_attempt_in_wait_queue(AttemptOutcome::Spent, sent, inner.env.now());

        let Some(leases) = self.claim.as_ref().map(Claim::leases) else { return true };
        let limit = inner.extend_timeout_for_slow_store(OWN_RELEASE_TIMEOUT, leases);
        // The request may still be granted, so the next one needs the same owner.
        if outcome == (AttemptOutcome::Failed { rolled_back: false }) {
            return is_responsive(inner, Arc::clone(&leases[0].key), limit).await;
        }

        let owners = [leases[0].owner];
        let end = inner.env.now() + limit;
        self.claim = None;
        if matches!(outcome, AttemptOutcome::Failed { .. }) {
            self.retry.on_rollback(inner.env.now());
        }
        wait_for_releases(inner, || inner.leases.contains_any_owner(&owners).then_some(end)).await
    }
}

/// Whether the store reads `key` within `limit`, however rarely the caller is polled.
async fn is_responsive(inner: &Arc<LockerInner>, key: Arc<str>, limit: Duration) -> bool {
    let (sender, receiver) = oneshot::channel();
    let locker = Arc::clone(inner);
    inner.env.spawn(Box::pin(async move {
        let _ = sender.send(locker.with_timeout(limit, locker.store.inspect(&key)).await);
    }));
    matches!(receiver.await, Ok(Some(Ok(_))))
}
