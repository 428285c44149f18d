//! When to retry a request that has failed.

use std::time::Duration;

use super::jittered_backoff;
use crate::error::StoreError;
use crate::time::Moment;

/// A request that the store throttles is retried for at least this long, even if its caller does not wait for the lock.
const MIN_THROTTLED_RETRY_PERIOD: Duration = Duration::from_secs(5);
/// How long to retry an error that is marked as not retryable but carries a `retry_after` delay. Such a rejection is
/// usually permanent, but may be brief.
const MAX_REJECTED_RETRY_PERIOD: Duration = Duration::from_secs(30);

pub(crate) struct Backoff {
    started: Moment,
    deadline: Moment,
    failures: u32,
}

impl Backoff {
    pub(crate) fn new(started: Moment, deadline: Moment) -> Self {
        Self { started, deadline, failures: 0 }
    }

    /// Until when a request is retried if the store throttles it. This can be later than the caller's deadline.
    pub(super) fn deadline_when_throttled(&self) -> Moment {
        self.deadline.max(self.started + MIN_THROTTLED_RETRY_PERIOD)
    }

    /// Counts a failure, and returns when to retry, or `None` to give up. A retry is never earlier than the error's
    /// `retry_after`.
    pub(crate) fn next_retry_at(&mut self, error: &StoreError, now: Moment, random: u64) -> Option<Moment> {
        self.failures = self.failures.saturating_add(1);
        let at = now + jittered_backoff(self.failures, random);
        let Some(delay) = error.retry_after() else {
            return (error.is_retryable() && now < self.deadline).then(|| at.min(self.deadline));
        };
        let deadline = if error.is_retryable() {
            self.deadline_when_throttled()
        } else {
            self.deadline.min(self.started + MAX_REJECTED_RETRY_PERIOD)
        };
        (now + delay <= deadline).then(|| deadline.min(at + delay))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn each_kind_of_failure_has_its_own_deadline() {
        let outage = || StoreError::refused("");
        for (error, wait, last) in [
            (outage(), 0, 0),
            (outage(), 60, 60),
            (outage().not_retryable(), 60, 0),
            (outage().with_retry_after(SECOND), 0, 5),
            (outage().with_retry_after(SECOND * 6), 0, 0),
            (outage().with_retry_after(SECOND), 60, 60),
            (outage().with_retry_after(SECOND).not_retryable(), 0, 0),
            (outage().with_retry_after(SECOND).not_retryable(), 60, 30),
        ] {
            let started = Moment::default();
            let mut backoff = Backoff::new(started, started + SECOND * wait);
            let mut now = started;
            while let Some(at) = backoff.next_retry_at(&error, now, 0) {
                assert!(now < at && at <= started + SECOND * last);
                assert!(at >= now + error.retry_after().unwrap_or_default());
                now = at;
            }
            let took = now.since(started);
            assert!(took <= SECOND * last && took + SECOND > SECOND * last, "{error:?}, {wait}: {took:?}");
        }
    }
}
