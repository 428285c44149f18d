//! Tracks what the store may hold for one owner, from its first request to its last release. No I/O.
//!
//! Invariant: an owner is not forgotten while the store may hold a lease for it, or one of its requests may still
//! arrive.

use std::time::Duration;

use crate::time::Moment;

/// The remaining time of a new lease may be this much shorter than its TTL, since stores round it down.
const ROUNDED: Duration = Duration::from_millis(10);
/// The expiry that means "no lease".
const NONE: Moment = Moment::from_nanos(0);

/// The leases that the store may hold for an owner. Each moment is when such a lease expires unless it is renewed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Cleanup {
    /// The expiry of a lease that the store has confirmed, or that its queue may grant.
    known: Moment,
    /// The expiry of the lease that the in-flight request may be granted.
    in_flight: Moment,
    /// How many earlier requests got no response. Each may still reach the store and be granted, even after a later one
    /// was granted and released.
    unanswered: u8,
    /// The latest expiry of a lease that one of those may be granted.
    unanswered_until: Moment,
}

impl Cleanup {
    /// Records a request whose lease would expire at `until`.
    pub(crate) fn asked(&mut self, until: Moment) {
        self.not_answered();
        self.in_flight = until;
    }

    /// The caller has stopped waiting for the response to the in-flight request.
    pub(crate) fn not_answered(&mut self) {
        if self.in_flight > NONE {
            self.unanswered = self.unanswered.saturating_add(1);
            self.unanswered_until = self.unanswered_until.max(self.in_flight);
            self.in_flight = NONE;
        }
    }

    /// The store rejected the request, which had no effect.
    pub(crate) fn did_nothing(&mut self) {
        self.in_flight = NONE;
    }

    /// The store responded with `Taken` or `Spent`. `queued` is set if the owner joined its queue. The response settles
    /// only its own request, not an earlier one.
    pub(crate) fn taken(&mut self, queued: Option<Moment>) {
        self.in_flight = NONE;
        self.known = queued.unwrap_or(NONE);
    }

    /// The store granted the lease, `latency` after the request was sent. `age` is how much of the TTL has elapsed.
    ///
    /// If `age` exceeds `latency`, the lease predates this request, so an unanswered request has arrived, unless the
    /// store's queue may have granted it. When in doubt, assume that none has: that only costs extra releases.
    pub(crate) fn granted(&mut self, until: Moment, age: Duration, latency: Duration) {
        let has_arrived = age > latency + ROUNDED && self.known == NONE && self.unanswered > 0;
        self.unanswered -= u8::from(has_arrived);
        self.in_flight = NONE;
        self.known = until;
    }

    /// The store's queue granted the key, in response to the request whose lease would expire at `requested_until`. If
    /// that is the in-flight request, it is settled.
    pub(crate) fn granted_by_queue(&mut self, until: Moment, requested_until: Moment) {
        if requested_until >= self.in_flight {
            self.in_flight = NONE;
        }
        self.not_answered();
        self.known = until;
    }

    /// The lease is no longer used or renewed, and expires at `until`.
    pub(crate) fn given_up(&mut self, until: Moment) {
        self.known = until;
    }

    /// The store responded to a release. `found` is whether there was something to release.
    pub(crate) fn released(&mut self, found: bool) {
        // An unconfirmed lease must have been granted to an unanswered request, which has therefore arrived.
        let is_late = found && self.known == NONE && self.unanswered > 0;
        self.unanswered -= u8::from(is_late);
        self.known = NONE;
    }

    /// Whether the store has confirmed a lease or a queue entry for this owner.
    pub(crate) fn is_known(&self) -> bool {
        self.known > NONE
    }

    /// Whether the store has nothing for this owner, and no request can still arrive.
    pub(crate) fn is_clear(&self) -> bool {
        (self.known, self.in_flight, self.unanswered) == (NONE, NONE, 0)
    }

    /// Whether an earlier request may have arrived unnoticed since the last renewal. At least one renewal is sent per
    /// `ttl`.
    pub(crate) fn may_be_late(&self, now: Moment, ttl: Duration) -> bool {
        self.unanswered > 0 && now < self.unanswered_until + ttl
    }

    /// Until when a release is still needed, or `None` if nothing is left at `now`.
    pub(crate) fn left_until(&self, now: Moment) -> Option<Moment> {
        let late = if self.unanswered > 0 { self.unanswered_until } else { NONE };
        Some(self.known.max(self.in_flight).max(late)).filter(|until| now < *until)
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
    fn asked_twice() -> Cleanup {
        let mut state = Cleanup::default();
        state.asked(at(30));
        state.asked(at(35));
        state.granted(at(35), Duration::from_millis(1), Duration::ZERO);
        state.given_up(at(40));
        state
    }

    #[test]
    fn a_request_without_an_answer_is_remembered_beyond_the_release_of_a_later_one() {
        let mut state = asked_twice();
        assert_eq!(state.left_until(at(10)), Some(at(40)));
        state.released(true);
        assert_eq!(state.left_until(at(10)), Some(at(30)));
        state.released(false);
        assert_eq!((state.left_until(at(29)), state.left_until(at(30))), (Some(at(30)), None));
        // The next release finds the late request's lease, after which nothing else can arrive.
        state.released(true);
        assert!(state.is_clear());
    }

    #[test]
    fn a_lease_that_began_earlier_shows_that_its_request_has_arrived() {
        for (latency, is_settled) in [(SECOND, true), (SECOND * 5, false)] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            state.asked(at(35));
            state.granted(at(30), SECOND * 5, latency);
            state.released(true);
            assert_eq!(state.is_clear(), is_settled, "{latency:?}");
        }
    }

    #[test]
    fn a_lease_that_the_queue_may_have_granted_shows_nothing() {
        let mut state = Cleanup::default();
        state.asked(at(30));
        state.asked(at(31));
        state.taken(Some(at(34)));
        state.asked(at(32));
        state.granted(at(32), SECOND * 2, Duration::ZERO);
        state.released(true);
        assert_eq!(state.left_until(at(5)), Some(at(30)));
    }

    #[test]
    fn an_answer_settles_its_own_request_only() {
        for respond in [Cleanup::did_nothing, |state: &mut Cleanup| state.taken(None)] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            respond(&mut state);
            assert!(state.is_clear());
            state.asked(at(31));
            state.not_answered();
            state.asked(at(32));
            respond(&mut state);
            assert_eq!(state.left_until(at(5)), Some(at(31)));
        }
    }

    #[test]
    fn a_grant_of_the_queue_answers_the_request_that_it_names() {
        for (requested_until, later) in [(30, None), (31, None), (29, Some(at(30)))] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            state.granted_by_queue(at(35), at(requested_until));
            state.released(true);
            assert_eq!(state.left_until(at(5)), later);
        }
    }

    #[test]
    fn rounding_by_the_store_does_not_settle_an_earlier_request() {
        for (age, is_settled) in [(1_010, false), (1_011, true)] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            state.asked(at(35));
            state.granted(at(35), Duration::from_millis(age), SECOND);
            state.released(true);
            assert_eq!(state.is_clear(), is_settled, "{age}");
        }
    }

    #[test]
    fn without_an_unanswered_request_there_is_nothing_to_settle() {
        let mut state = Cleanup::default();
        state.asked(at(30));
        state.granted(at(25), SECOND * 5, SECOND);
        assert!(state.is_known());
        state.released(true);
        state.released(true);
        assert!(state.is_clear() && !state.is_known());
    }

    #[test]
    fn an_unanswered_request_counts_for_one_more_ttl_unless_it_is_settled() {
        let (mut state, ttl) = (asked_twice(), SECOND * 30);
        assert!(state.may_be_late(at(59), ttl) && !state.may_be_late(at(60), ttl));
        state.released(true);
        state.released(true);
        assert!(!state.may_be_late(at(10), ttl));
        assert_eq!(state.left_until(at(10)), None);
    }
}
