//! What is known about an application's transaction that has pinned a lease.
//!
//! Until that transaction ends, nobody else can acquire the lock, even if the lease expires. A loss therefore does not
//! stop the body, which may be waiting for a commit that succeeds.
//!
//! Invariant: after a loss, the body continues only while the pin is confirmed, and one second longer.

use std::time::Duration;

use crate::time::Moment;

/// How long the body may continue after the store has seen its transaction end, so that it receives the commit's
/// response.
const COMMIT_ALLOWANCE: Duration = Duration::from_secs(1);
/// How long a pin is trusted after the store last confirmed it. The store is polled far more often, so a longer silence
/// means that it is unreachable.
const PIN_CONFIRMATION_TTL: Duration = Duration::from_secs(5);
/// The minimum time allowed for the first check of a pin after a loss. It matters if the process stalled, because
/// the last confirmation is then already too old.
const FIRST_PIN_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PinState {
    /// Whether the application has obtained a SQL statement that pins the lease. Only the store knows whether the
    /// statement was executed.
    has_statement: bool,
    /// When a transaction was last known to pin the lease.
    confirmed_at: Option<Moment>,
    /// When the store first reported that no transaction pins the lease.
    ended_at: Option<Moment>,
}

impl PinState {
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(super) fn record_possible_pin(&mut self) {
        self.has_statement = true;
    }

    /// Records that a transaction pinned the lease at `now`.
    pub(super) fn on_confirmed(&mut self, now: Moment) {
        self.confirmed_at = self.confirmed_at.max(Some(now));
    }

    /// Records that a renewal sent at `sent` has succeeded. A pin blocks renewals, so any transaction that pinned the
    /// lease before then has ended.
    pub(super) fn on_renewed(&mut self, sent: Moment) {
        self.confirmed_at = self.confirmed_at.filter(|seen| *seen > sent);
    }

    /// Records that the store reported at `now` that no transaction pins the lease.
    pub(super) fn on_ended(&mut self, now: Moment) {
        self.ended_at.get_or_insert(now);
    }

    /// Whether the store has yet to report that the pin has ended.
    pub(super) fn may_be_active(&self) -> bool {
        self.ended_at.is_none()
    }

    /// Until when the body may continue after a loss that was noticed at `lost_at`. Before `exclusive_until`, the store
    /// grants the lock to nobody else even without a pin.
    pub(super) fn defers_cancellation_until(
        &self,
        lost_at: Moment,
        exclusive_until: Moment,
    ) -> Option<Moment> {
        match (self.confirmed_at, self.ended_at) {
            (Some(_), Some(ended)) => Some(ended + COMMIT_ALLOWANCE),
            (Some(seen), None) => Some(
                (seen + PIN_CONFIRMATION_TTL).max(lost_at + FIRST_PIN_CHECK_TIMEOUT).max(exclusive_until),
            ),
            // No pin was ever confirmed, so the body may only run while the lease itself still excludes other holders.
            (None, Some(ended)) => Some((ended + COMMIT_ALLOWANCE).min(exclusive_until)),
            (None, None) => self.has_statement.then_some(exclusive_until),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOST_AT: Moment = Moment::from_nanos(100_000_000_000);

    fn after_loss(seconds: u64) -> Moment {
        LOST_AT + Duration::from_secs(seconds)
    }

    #[test]
    fn the_body_continues_while_the_pin_is_confirmed_and_a_second_longer() {
        let mut pin = PinState::default();
        assert_eq!(pin.defers_cancellation_until(LOST_AT, after_loss(6)), None);
        pin.on_confirmed(LOST_AT - Duration::from_secs(40));
        assert_eq!(pin.defers_cancellation_until(LOST_AT, after_loss(6)), Some(after_loss(6)));
        for second in 0..600 {
            pin.on_confirmed(after_loss(second));
            assert_eq!(pin.defers_cancellation_until(LOST_AT, after_loss(0)), Some(after_loss(second + 5)));
        }
        assert!(pin.may_be_active());
        pin.on_ended(after_loss(600));
        pin.on_ended(after_loss(601));
        assert!(!pin.may_be_active());
        assert_eq!(pin.defers_cancellation_until(LOST_AT, after_loss(0)), Some(after_loss(601)));
    }

    #[test]
    fn a_paused_process_gets_time_to_check_its_pin() {
        let mut pin = PinState::default();
        pin.on_confirmed(LOST_AT - Duration::from_secs(600));
        assert_eq!(
            pin.defers_cancellation_until(LOST_AT, LOST_AT - Duration::from_secs(500)),
            Some(after_loss(2))
        );
    }

    #[test]
    fn an_unconfirmed_pin_statement_does_not_extend_the_body_past_the_lease() {
        let mut pin = PinState::default();
        pin.record_possible_pin();
        assert_eq!(pin.defers_cancellation_until(LOST_AT, after_loss(6)), Some(after_loss(6)));
        let mut never_run = pin.clone();
        never_run.on_ended(after_loss(0));
        assert_eq!(never_run.defers_cancellation_until(LOST_AT, after_loss(6)), Some(after_loss(1)));
        assert_eq!(never_run.defers_cancellation_until(LOST_AT, after_loss(0)), Some(after_loss(0)));
        // The store confirms the pin.
        pin.on_confirmed(after_loss(1));
        pin.on_ended(after_loss(60));
        assert_eq!(pin.defers_cancellation_until(LOST_AT, after_loss(6)), Some(after_loss(61)));
    }

    #[test]
    fn a_renewal_sent_after_the_pin_clears_it() {
        let mut pin = PinState::default();
        pin.on_confirmed(after_loss(10));
        pin.on_renewed(after_loss(9));
        assert!(pin.defers_cancellation_until(LOST_AT, LOST_AT).is_some());
        pin.on_renewed(after_loss(10));
        assert_eq!(pin.defers_cancellation_until(LOST_AT, LOST_AT), None);
    }
}
