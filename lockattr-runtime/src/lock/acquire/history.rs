//! What a call's attempts have found, for its next attempt, its error and the waiters behind it.

use std::sync::Arc;
use std::time::Duration;

use super::attempt::AttemptResult;
use super::rejection::busy_reason;
use super::request::LockRequest;
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Holder, Lease, Mode, TakenReason, label};
use crate::lock::call_sites::{Warning, warn_once};
use crate::lock::engine::inner::LockerInner;
use crate::lock::state::queue::{BusyReason, LastResponse};
use crate::lock::state::retry::{AttemptOutcome, WakeupKind, slow_poll_interval};
use crate::lock::waiting::{DelayRule, NextPoll};
use crate::observe;
use crate::store::contract::Feature;
use crate::time::Moment;

/// What a call's attempts have found so far, for the error, the log and the waiters behind this one.
#[derive(Default)]
pub(super) struct AttemptHistory {
    pub(super) blocked_by: Option<(usize, BusyReason)>,
    /// The previous holder of the granted key, if that holder's lease expired without a release.
    pub(super) expired_holder: Option<Arc<Holder>>,
    pub(super) next_poll: Option<NextPoll>,
    pub(super) last_error: Option<Arc<StoreError>>,
    /// When the first of the latest consecutive timed-out attempts was sent. `None` if the last attempt did not time
    /// out. Boxed to keep each waiting future small.
    unresponsive_since: Option<Box<Moment>>,
    /// Set if other holders share a key in a different mode than the requested one: the key's index, their mode, and
    /// one of the holders.
    pub(super) mode_conflict: Option<(usize, Mode, Option<Arc<Holder>>)>,
}

impl AttemptHistory {
    /// Records the `result` of an attempt that was sent at `sent`. Returns its outcome, and the tokens of a grant.
    pub(super) fn record_result(
        &mut self,
        inner: &LockerInner,
        request: &LockRequest<'_>,
        leases: &[Lease],
        sent: Moment,
        result: AttemptResult,
    ) -> (AttemptOutcome, Vec<FencingToken>) {
        let response = result.as_ref().and_then(|result| result.as_ref().ok());
        let is_queued = response
            .is_some_and(|response| matches!(response.acquired, Acquired::Taken { queued: true, .. }));
        let hints = response.map_or_default(|response| response.acquired.hints());
        self.next_poll = response.and_then(|response| response.next_poll);

        let supports = |feature| inner.store.supports(feature);
        // A store that acquires a lease in several steps, such as a quorum, may have completed some steps and then
        // rolled them back. The releases of that rollback may still be in flight.
        let is_multi_step = !supports(Feature::OneStep);
        let wakeup = match (is_queued, supports(Feature::Watch)) {
            (true, _) => WakeupKind::QueueGrant,
            (false, true) => WakeupKind::Freed,
            (false, false) => WakeupKind::None,
        };

        if let Mode::Permits(own) = request.mode
            && let Some(other) = hints.other_permits
        {
            let site = request.call_site;
            warn_once(site, Warning::OtherPermits, || {
                observe::warn_of_other_permits(&request.key_names[0], site, own.get(), other.get());
            });
        }

        let silent_since = self.unresponsive_since.take();
        let outcome = match result.map(|result| result.map(|response| response.acquired)) {
            Some(Ok(Acquired::Granted { token, mut later_tokens, remaining, expired_holder, .. })) => {
                self.expired_holder =
                    expired_holder.map(label::without_history).or(self.expired_holder.take());
                later_tokens.insert(0, token);
                return (AttemptOutcome::Granted { remaining }, later_tokens);
            }
            Some(Ok(Acquired::Taken { index, remaining, holder, reason, .. })) => {
                if let Some(max) =
                    hints.max_poll_interval.filter(|_| !matches!(reason, TakenReason::WindowUsed(_)))
                {
                    let interval = slow_poll_interval(sent.since(request.started), max, inner.env.random());
                    self.next_poll = interval.map(|after| NextPoll::new(after, DelayRule::LongWait));
                }
                let now = inner.env.now();
                let reason = busy_reason(remaining, holder, reason, hints.blocking_run, sent, now);
                let wakeup = if reason.window.is_some() { WakeupKind::Window } else { wakeup };
                self.blocked_by = Some((index, reason));
                AttemptOutcome::Taken { remaining, rolled_back: index > 0 || is_multi_step, wakeup }
            }
            Some(Ok(Acquired::OtherMode { index, mode, holder })) => {
                self.mode_conflict = Some((index, mode, holder));
                AttemptOutcome::Taken {
                    remaining: Duration::ZERO,
                    rolled_back: index > 0 || is_multi_step,
                    wakeup,
                }
            }
            Some(Ok(Acquired::Spent)) => AttemptOutcome::Spent,
            Some(Err(error)) => {
                let rolled_back =
                    inner.failed_attempt_may_hold_keys(leases, &error) || is_multi_step && error.is_unknown();
                self.last_error = Some(Arc::new(error));
                AttemptOutcome::Failed { rolled_back }
            }
            None => {
                let since = **self.unresponsive_since.insert(silent_since.unwrap_or_else(|| sent.into()));
                let silence = round_down_to_tenths(inner.env.now().since(since));
                self.last_error = Some(Arc::new(StoreError::timeout(leases, format_args!("{silence:?}"))));
                AttemptOutcome::Failed {
                    rolled_back: inner.acquires_keys_one_by_one(leases) || is_multi_step,
                }
            }
        };

        (outcome, Vec::new())
    }

    /// Whether the attempt failed and certainly had no effect on the store.
    pub(super) fn failed_without_effect(&self, outcome: AttemptOutcome) -> bool {
        let failure =
            self.last_error.as_ref().filter(|_| outcome == AttemptOutcome::Failed { rolled_back: false });
        failure.is_some_and(|failure| !failure.is_unknown())
    }

    /// Returns the index of the key that blocks this call, if any, and the response to share with the local waiters
    /// behind it. A waiter that times out in the queue reports that response as its own error.
    pub(super) fn response_for_waiters(&self, outcome: AttemptOutcome) -> (Option<usize>, LastResponse) {
        match (outcome, &self.last_error, &self.blocked_by) {
            (AttemptOutcome::Failed { .. }, Some(failure), _)
                if !failure.has_lost_races() && failure.grace_left().is_none() =>
            {
                (None, LastResponse::Failed(Arc::clone(failure)))
            }
            // The key is free, but reserved for a waiter in another process.
            (
                AttemptOutcome::Taken { remaining: Duration::ZERO, .. },
                _,
                Some((index, BusyReason { holder: None, .. })),
            ) if self.next_poll.is_some() => (Some(*index), LastResponse::None),
            (AttemptOutcome::Taken { .. }, _, Some((index, blocker))) if self.mode_conflict.is_none() => {
                (Some(*index), LastResponse::Busy(blocker.clone()))
            }
            _ => (None, LastResponse::None),
        }
    }
}

/// Rounds down to tenths of a second, for messages.
fn round_down_to_tenths(duration: Duration) -> Duration {
    Duration::from_millis(100) * u32::try_from(duration.as_millis() / 100).unwrap_or(u32::MAX)
}
