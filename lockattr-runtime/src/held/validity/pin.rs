//! What is known about an application's transaction that has pinned a lease.
//!
//! Until that transaction ends, nobody else can acquire the lock, even if the lease expires. A loss therefore does not
//! stop the body, which may be waiting for a commit that succeeds.
//!
//! Invariant: after a loss, the body continues only while the pin is confirmed, and one second longer.

use std::time::Duration;

use crate::time::Moment;

/// How long the response to a commit may take after the store has seen the transaction end.
const ANSWER: Duration = Duration::from_secs(1);
/// How long a pin counts after it was last confirmed. The store is polled far more often, so by then it is unreachable.
const TRUST: Duration = Duration::from_secs(5);
/// How long the first check of the pin may take after a loss that was noticed late because the process was paused.
const FIRST_ANSWER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pin {
    /// The application has a pin statement. Only the store knows whether it was executed.
    by_statement: bool,
    /// When a transaction was last known to pin the lease.
    seen: Option<Moment>,
    /// When the store first reported that no transaction pins it.
    ended: Option<Moment>,
}

impl Pin {
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(super) fn perhaps(&mut self) {
        self.by_statement = true;
    }

    /// Records that a transaction pinned the lease at `now`.
    pub(super) fn seen(&mut self, now: Moment) {
        self.seen = self.seen.max(Some(now));
    }

    /// A renewal sent at `sent` has succeeded, so any transaction that pinned the lease before then has ended.
    pub(super) fn renewed(&mut self, sent: Moment) {
        self.seen = self.seen.filter(|seen| *seen > sent);
    }

    /// Records that the store reported at `now` that no transaction pins the lease.
    pub(super) fn ended(&mut self, now: Moment) {
        self.ended.get_or_insert(now);
    }

    /// Whether the store has yet to report that the pin has ended.
    pub(super) fn is_open(&self) -> bool {
        self.ended.is_none()
    }

    /// Until when the body may continue after a loss that was noticed at `lost_at`. Before `exclusive_until`, the store
    /// grants the lock to nobody else even without a pin.
    pub(super) fn runs_on_until(&self, lost_at: Moment, exclusive_until: Moment) -> Option<Moment> {
        match (self.seen, self.ended) {
            (Some(_), Some(ended)) => Some(ended + ANSWER),
            (Some(seen), None) => Some((seen + TRUST).max(lost_at + FIRST_ANSWER).max(exclusive_until)),
            // The lease may never have been pinned.
            (None, Some(ended)) => Some((ended + ANSWER).min(exclusive_until)),
            (None, None) => self.by_statement.then_some(exclusive_until),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST: Moment = Moment::from_nanos(100_000_000_000);

    fn after(seconds: u64) -> Moment {
        LOST + Duration::from_secs(seconds)
    }

    #[test]
    fn the_body_runs_on_while_the_pin_is_confirmed_and_a_second_longer() {
        let mut pin = Pin::default();
        assert_eq!(pin.runs_on_until(LOST, after(6)), None);
        pin.seen(LOST - Duration::from_secs(40));
        assert_eq!(pin.runs_on_until(LOST, after(6)), Some(after(6)));
        for second in 0..600 {
            pin.seen(after(second));
            assert_eq!(pin.runs_on_until(LOST, after(0)), Some(after(second + 5)));
        }
        assert!(pin.is_open());
        pin.ended(after(600));
        pin.ended(after(601));
        assert!(!pin.is_open());
        assert_eq!(pin.runs_on_until(LOST, after(0)), Some(after(601)));
    }

    #[test]
    fn a_process_that_was_paused_has_time_to_ask() {
        let mut pin = Pin::default();
        pin.seen(LOST - Duration::from_secs(600));
        assert_eq!(pin.runs_on_until(LOST, LOST - Duration::from_secs(500)), Some(after(2)));
    }

    #[test]
    fn a_statement_that_was_perhaps_not_run_gives_no_time_in_which_others_may_have_the_lock() {
        let mut pin = Pin::default();
        pin.perhaps();
        assert_eq!(pin.runs_on_until(LOST, after(6)), Some(after(6)));
        let mut never_run = pin.clone();
        never_run.ended(after(0));
        assert_eq!(never_run.runs_on_until(LOST, after(6)), Some(after(1)));
        assert_eq!(never_run.runs_on_until(LOST, after(0)), Some(after(0)));
        // The store confirms the pin.
        pin.seen(after(1));
        pin.ended(after(60));
        assert_eq!(pin.runs_on_until(LOST, after(6)), Some(after(61)));
    }

    #[test]
    fn a_renewal_that_was_sent_after_the_pin_shows_its_end() {
        let mut pin = Pin::default();
        pin.seen(after(10));
        pin.renewed(after(9));
        assert!(pin.runs_on_until(LOST, LOST).is_some());
        pin.renewed(after(10));
        assert_eq!(pin.runs_on_until(LOST, LOST), None);
    }
}
