//! What is known about a transaction of the application that has pinned a lease.
//!
//! Until that transaction ends, nobody else can have the lock, even if the lease runs out. So a loss does not stop the
//! body then: the body may be waiting for the answer to its commit, and that may say yes.
//!
//! Invariant: after a loss the body runs on only while the pin is confirmed, and one second longer.

use std::time::Duration;

use crate::time::Moment;

/// How long the answer to a commit may take after the store has seen the transaction's end.
const ANSWER: Duration = Duration::from_secs(1);
/// How long a pin counts after it was last seen. The store is asked far more often, so it is out of reach by then.
const TRUST: Duration = Duration::from_secs(5);
/// How long the store has for its first answer after a loss that was noticed late, because the process was paused.
const FIRST_ANSWER: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Pin {
    /// The application has a statement that pins. Only the store can say whether it was run.
    by_statement: bool,
    /// When a transaction last kept the lease.
    seen: Option<Moment>,
    /// When the store first said that none keeps it any more.
    ended: Option<Moment>,
}

impl Pin {
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(super) fn perhaps(&mut self) {
        self.by_statement = true;
    }

    /// A transaction kept the lease at `now`.
    pub(super) fn seen(&mut self, now: Moment) {
        self.seen = self.seen.max(Some(now));
    }

    /// A renewal that was sent at `sent` has succeeded. So a transaction that had pinned the lease before has ended.
    pub(super) fn renewed(&mut self, sent: Moment) {
        self.seen = self.seen.filter(|seen| *seen > sent);
    }

    /// The store said at `now` that no transaction keeps the lease.
    pub(super) fn ended(&mut self, now: Moment) {
        self.ended.get_or_insert(now);
    }

    /// Whether the store can still tell something that matters.
    pub(super) fn is_open(&self) -> bool {
        self.ended.is_none()
    }

    /// Until when the body may run on after a loss that was noticed at `lost_at`. Before `taken_from` the store gives
    /// the lock to nobody else in any case.
    pub(super) fn runs_on_until(&self, lost_at: Moment, taken_from: Moment) -> Option<Moment> {
        match (self.seen, self.ended) {
            (Some(_), Some(ended)) => Some(ended + ANSWER),
            (Some(seen), None) => Some((seen + TRUST).max(lost_at + FIRST_ANSWER).max(taken_from)),
            // Perhaps nothing was ever pinned.
            (None, Some(ended)) => Some((ended + ANSWER).min(taken_from)),
            (None, None) => self.by_statement.then_some(taken_from),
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
        // The store has seen it.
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
