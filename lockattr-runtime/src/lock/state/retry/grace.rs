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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock::state::retry::tests::{self, retry};

    fn at(seconds: u64) -> Moment {
        tests::at(seconds * 1_000)
    }

    /// A call that has started at zero with `wait`, and its step after it has met a grace period that ends at `end`.
    fn meet_grace(wait: u64, end: u64) -> (AcquireRetryState, RetryDecision) {
        let wait = Duration::from_secs(wait);
        let mut retry = retry(wait);
        let step = retry.on_grace(at(end), Wait::AtMost(wait), false);
        (retry, step)
    }

    #[test]
    fn a_call_sits_out_a_minute_of_grace_or_its_longer_wait() {
        for (wait, longest) in [(0, 60), (5, 60), (90, 90)] {
            for end in [1, longest] {
                let retry = RetryDecision::Retry { delay: DelayRule::Grace.until(at(end)), new_owner: false };
                assert_eq!(meet_grace(wait, end).1, retry);
            }
            assert_eq!(meet_grace(wait, longest + 1).1, RetryDecision::GiveUp(GiveUpReason::Store));
        }
    }

    #[test]
    fn a_call_keeps_up_to_five_seconds_of_its_wait_beyond_the_grace() {
        for (wait, end, deadline) in [(0, 4, 0), (2, 4, 6), (10, 8, 13), (30, 4, 30), (62, 62, 65)] {
            assert_eq!(meet_grace(wait, end).0.deadline(), at(deadline), "{wait}, {end}");
        }
    }

    #[cfg(feature = "cron")]
    #[test]
    fn the_last_attempt_follows_both_the_wait_and_the_grace() {
        assert_eq!(meet_grace(0, 4).0.last_attempt_at(), at(4));
        assert_eq!(meet_grace(30, 4).0.last_attempt_at(), at(30));
    }
}
