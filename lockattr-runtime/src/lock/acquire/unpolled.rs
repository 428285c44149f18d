//! Attempts that fail because their call was not being polled, as in a buffered stream with a slow consumer.
//!
//! Invariant: such an attempt is repeated only if the store responds to a request from the keeper.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use super::acquisition::Acquisition;
use super::wait::{OWN_RELEASE_TIMEOUT, wait_for_releases};
use crate::held::validity::Validity;
use crate::lock::engine::claim::Claim;
use crate::lock::engine::inner::LockerInner;
use crate::lock::state::retry::AttemptOutcome;
use crate::time::Moment;

/// An attempt's timeout wakes its task. A longer delay than this is not the scheduler's.
const MAX_SCHEDULING_DELAY: Duration = Duration::from_millis(500);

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
