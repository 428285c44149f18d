//! Tracks what the store may hold for one owner, from its first request to its last release. No I/O.
//!
//! Invariant: an owner is not forgotten while the store may hold a lease for it, or one of its requests may still
//! arrive.

use std::time::Duration;

use crate::time::Moment;

/// The remaining time of a new lease may be this much shorter than its TTL, since stores round it down.
const ROUNDING_TOLERANCE: Duration = Duration::from_millis(10);
/// The expiry that means "no lease".
const NO_LEASE: Moment = Moment::from_nanos(0);

/// The leases that the store may hold for an owner. Each moment is when such a lease expires unless it is renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Outstanding {
    /// The expiry of a lease that the store has confirmed, or that its queue may grant.
    confirmed_until: Moment,
    /// The expiry of the lease that the in-flight request may be granted.
    in_flight_until: Moment,
    /// How many earlier requests got no response. Each may still reach the store and be granted, even after a later one
    /// was granted and released.
    unknown_outcomes: u8,
    /// The latest expiry of a lease that one of those may be granted.
    unknown_until: Moment,
}

impl Outstanding {
    /// Records a request whose lease would expire at `until`.
    pub(crate) fn on_send(&mut self, until: Moment) {
        self.on_timeout();
        self.in_flight_until = until;
    }

    /// The caller has stopped waiting for the response to the in-flight request.
    pub(crate) fn on_timeout(&mut self) {
        if self.in_flight_until > NO_LEASE {
            self.unknown_outcomes = self.unknown_outcomes.saturating_add(1);
            self.unknown_until = self.unknown_until.max(self.in_flight_until);
            self.in_flight_until = NO_LEASE;
        }
    }

    /// The store rejected the request, which had no effect.
    pub(crate) fn on_rejected(&mut self) {
        self.in_flight_until = NO_LEASE;
    }

    /// The store responded with `Taken` or `Spent`. `queued` is set if the owner joined its queue. The response settles
    /// only its own request, not an earlier one.
    pub(crate) fn on_taken_or_spent(&mut self, queued: Option<Moment>) {
        self.in_flight_until = NO_LEASE;
        self.confirmed_until = queued.unwrap_or(NO_LEASE);
    }

    /// The store granted the lease, `latency` after the request was sent. `age` is how much of the TTL has elapsed.
    ///
    /// If `age` exceeds `latency`, the lease predates this request, so an unanswered request has arrived, unless the
    /// store's queue may have granted it. When in doubt, assume that none has: that only costs extra releases.
    pub(crate) fn on_granted(&mut self, until: Moment, age: Duration, latency: Duration) {
        let has_arrived = age > latency + ROUNDING_TOLERANCE
            && self.confirmed_until == NO_LEASE
            && self.unknown_outcomes > 0;
        self.unknown_outcomes -= u8::from(has_arrived);
        self.in_flight_until = NO_LEASE;
        self.confirmed_until = until;
    }

    /// The store responded to the in-flight request after its caller was cancelled. `until` is the expiry of the lease that
    /// it granted or that its queue may grant. What earlier responses have confirmed stays.
    pub(crate) fn on_response_after_cancel(&mut self, until: Option<Moment>) {
        self.in_flight_until = NO_LEASE;
        self.confirmed_until = self.confirmed_until.max(until.unwrap_or(NO_LEASE));
    }

    /// The store's queue granted the key, in response to the request whose lease would expire at `requested_until`. If
    /// that is the in-flight request, it is settled.
    pub(crate) fn on_queue_grant(&mut self, until: Moment, requested_until: Moment) {
        if requested_until >= self.in_flight_until {
            self.in_flight_until = NO_LEASE;
        }
        self.on_timeout();
        self.confirmed_until = until;
    }

    /// The lease is no longer used or renewed, and expires at `until`.
    pub(crate) fn on_renewal_stopped(&mut self, until: Moment) {
        self.confirmed_until = until;
    }

    /// The store responded to a release. `found` is whether there was something to release.
    pub(crate) fn on_released(&mut self, found: bool) {
        // An unconfirmed lease must have been granted to an unanswered request, which has therefore arrived.
        let is_late = found && self.confirmed_until == NO_LEASE && self.unknown_outcomes > 0;
        self.unknown_outcomes -= u8::from(is_late);
        self.confirmed_until = NO_LEASE;
    }

    /// Whether the store has confirmed a lease or a queue entry for this owner.
    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed_until > NO_LEASE
    }

    /// Whether the store has nothing for this owner, and no request can still arrive.
    pub(crate) fn is_clear(&self) -> bool {
        (self.confirmed_until, self.in_flight_until, self.unknown_outcomes) == (NO_LEASE, NO_LEASE, 0)
    }

    /// Whether an earlier request may have arrived unnoticed since the last renewal. At least one renewal is sent per
    /// `ttl`.
    pub(crate) fn may_have_late_request(&self, now: Moment, ttl: Duration) -> bool {
        self.unknown_outcomes > 0 && now < self.unknown_until + ttl
    }

    /// Until when a release is still needed, or `None` if nothing is left at `now`.
    pub(crate) fn release_needed_until(&self, now: Moment) -> Option<Moment> {
        let late = if self.unknown_outcomes > 0 { self.unknown_until } else { NO_LEASE };
        Some(self.confirmed_until.max(self.in_flight_until).max(late)).filter(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(second: u64) -> Moment {
        Moment::from_nanos(1_000_000_000_000) + Duration::from_secs(second)
    }

    /// An unanswered request at 0 s, and one at 5 s that was granted a new lease. Leases last 30 seconds.
    fn granted_after_a_timeout() -> Outstanding {
        let mut state = Outstanding::default();
        state.on_send(at(30));
        state.on_send(at(35));
        state.on_granted(at(35), Duration::from_millis(1), Duration::ZERO);
        state.on_renewal_stopped(at(40));
        state
    }

    #[test]
    fn an_unanswered_request_stays_pending_after_a_later_one_is_released() {
        let mut state = granted_after_a_timeout();
        assert_eq!(state.release_needed_until(at(10)), Some(at(40)));
        state.on_released(true);
        assert_eq!(state.release_needed_until(at(10)), Some(at(30)));
        state.on_released(false);
        assert_eq!(
            (state.release_needed_until(at(29)), state.release_needed_until(at(30))),
            (Some(at(30)), None)
        );
        // The next release finds the late request's lease, after which nothing else can arrive.
        state.on_released(true);
        assert!(state.is_clear());
    }

    #[test]
    fn a_lease_older_than_its_request_settles_an_unanswered_one() {
        for (latency, is_settled) in [(SECOND, true), (SECOND * 5, false)] {
            let mut state = Outstanding::default();
            state.on_send(at(30));
            state.on_send(at(35));
            state.on_granted(at(30), SECOND * 5, latency);
            state.on_released(true);
            assert_eq!(state.is_clear(), is_settled, "{latency:?}");
        }
    }

    #[test]
    fn a_possible_queue_grant_does_not_settle_an_unanswered_request() {
        let mut state = Outstanding::default();
        state.on_send(at(30));
        state.on_send(at(31));
        state.on_taken_or_spent(Some(at(34)));
        state.on_send(at(32));
        state.on_granted(at(32), SECOND * 2, Duration::ZERO);
        state.on_released(true);
        assert_eq!(state.release_needed_until(at(5)), Some(at(30)));
    }

    #[test]
    fn a_response_settles_only_its_own_request() {
        for respond in [Outstanding::on_rejected, |state: &mut Outstanding| state.on_taken_or_spent(None)] {
            let mut state = Outstanding::default();
            state.on_send(at(30));
            respond(&mut state);
            assert!(state.is_clear());
            state.on_send(at(31));
            state.on_timeout();
            state.on_send(at(32));
            respond(&mut state);
            assert_eq!(state.release_needed_until(at(5)), Some(at(31)));
        }
    }

    #[test]
    fn a_response_after_a_cancellation_leaves_only_what_the_store_has_confirmed() {
        for (queued, granted, pending) in
            [(None, None, None), (None, Some(31), Some(31)), (Some(33), None, Some(33))]
        {
            let mut state = Outstanding::default();
            state.on_taken_or_spent(queued.map(at));
            state.on_send(at(30));
            state.on_response_after_cancel(granted.map(at));
            assert_eq!(state.release_needed_until(at(5)), pending.map(at));
            state.on_released(true);
            assert!(state.is_clear());
        }
    }

    #[test]
    fn a_queue_grant_settles_the_request_that_it_names() {
        for (requested_until, later) in [(30, None), (31, None), (29, Some(at(30)))] {
            let mut state = Outstanding::default();
            state.on_send(at(30));
            state.on_queue_grant(at(35), at(requested_until));
            state.on_released(true);
            assert_eq!(state.release_needed_until(at(5)), later);
        }
    }

    #[test]
    fn rounding_by_the_store_does_not_settle_an_earlier_request() {
        for (age, is_settled) in [(1_010, false), (1_011, true)] {
            let mut state = Outstanding::default();
            state.on_send(at(30));
            state.on_send(at(35));
            state.on_granted(at(35), Duration::from_millis(age), SECOND);
            state.on_released(true);
            assert_eq!(state.is_clear(), is_settled, "{age}");
        }
    }

    #[test]
    fn without_an_unanswered_request_there_is_nothing_to_settle() {
        let mut state = Outstanding::default();
        state.on_send(at(30));
        state.on_granted(at(25), SECOND * 5, SECOND);
        assert!(state.is_confirmed());
        state.on_released(true);
        state.on_released(true);
        assert!(state.is_clear() && !state.is_confirmed());
    }

    #[test]
    fn an_unanswered_request_counts_for_one_more_ttl_unless_it_is_settled() {
        let mut state = granted_after_a_timeout();
        let ttl = SECOND * 30;
        assert!(state.may_have_late_request(at(59), ttl) && !state.may_have_late_request(at(60), ttl));
        state.on_released(true);
        state.on_released(true);
        assert!(!state.may_have_late_request(at(10), ttl));
        assert_eq!(state.release_needed_until(at(10)), None);
    }
}
