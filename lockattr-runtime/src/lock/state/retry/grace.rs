//! How a call waits out a server's grace period.

use std::time::Duration;

use super::{AcquireRetryState, DelayRule, GiveUpReason, RetryDecision};
use crate::options::Wait;
use crate::time::Moment;

/// Until when a call waits for the end of a grace period, unless its `wait` is longer.
const MAX_GRACE_WAIT: Duration = Duration::from_secs(60);
/// How much of its `wait` a call keeps beyond a grace period. Otherwise all the calls that have piled up would make their
/// last attempt at once, and one would get the key.
const MAX_WAIT_AFTER_GRACE: Duration = Duration::from_secs(5);

impl AcquireRetryState {
    /// Like [`on_outcome`](Self::on_outcome), for an attempt during a grace period that ends at `end`. That is neither
    /// a busy key nor a failure, so even a call without a `wait` sits it out.
    pub(crate) fn on_grace(&mut self, end: Moment, wait: Wait, new_owner: bool) -> RetryDecision {
        if end > self.deadline.max(self.started + MAX_GRACE_WAIT) {
            return RetryDecision::GiveUp(GiveUpReason::Store);
        }
        if self.deadline > self.started {
            // The limit keeps a server that never leaves its grace from extending the wait forever.
            let from = end.min(self.started + MAX_GRACE_WAIT);
            self.deadline = self.deadline.max(from + wait.limit().min(MAX_WAIT_AFTER_GRACE));
        }
        self.grace_end = end;
        self.attempts = self.attempts.max(1);
        self.has_just_failed = false;
        RetryDecision::Retry { delay: DelayRule::Grace.until(end), new_owner }
    }

    /// When the call makes its last attempt, unless that is throttled.
    #[cfg(feature = "cron")]
    pub(crate) fn last_attempt_at(&self) -> Moment {
        self.deadline.max(self.grace_end)
    }
}
