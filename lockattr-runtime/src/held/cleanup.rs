//! What the store may hold for one owner, from the first request to the end of the last release: decisions, no I/O.
//!
//! Invariant: an owner is not forgotten while the store may hold a lease for it, or a request of it may still arrive.

use std::time::Duration;

use crate::time::Moment;

/// The remaining time of a new lease may be this much shorter than its ttl, since stores round it down.
const ROUNDED: Duration = Duration::from_millis(10);
/// No lease can be there.
const NONE: Moment = Moment::from_nanos(0);

/// What the store may hold for an owner. Each moment says when such a lease has run out if nobody renews it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Cleanup {
    /// A lease that the store has told us of, or one that its queue may grant.
    known: Moment,
    /// What the request that is on its way may get.
    in_flight: Moment,
    /// How many earlier requests have no answer. Each may still reach the store and be granted, even after a later
    /// one was granted and released.
    unanswered: u8,
    /// What the last of those may get.
    unanswered_until: Moment,
}

impl Cleanup {
    /// A request is sent now.
    pub(crate) fn asked(&mut self, until: Moment) {
        self.not_answered();
        self.in_flight = until;
    }

    /// The caller no longer waits for the answer to the request that is on its way.
    pub(crate) fn not_answered(&mut self) {
        if self.in_flight > NONE {
            self.unanswered = self.unanswered.saturating_add(1);
            self.unanswered_until = self.unanswered_until.max(self.in_flight);
            self.in_flight = NONE;
        }
    }

    /// The store has refused the request, and all is as it was before.
    pub(crate) fn did_nothing(&mut self) {
        self.in_flight = NONE;
    }

    /// The store has answered "taken" or "spent". `queued` is for a place in its queue. The answer settles its own
    /// request, not an earlier one.
    pub(crate) fn taken(&mut self, queued: Option<Moment>) {
        self.in_flight = NONE;
        self.known = queued.unwrap_or(NONE);
    }

    /// The store has answered "granted", `took` after the request was sent. `gone` is how much of the lease's ttl is
    /// over. If that is more than the request took, the lease is older. So one of the requests without an answer has
    /// arrived, unless the store's queue may have granted it. In doubt none has: that only costs releases.
    pub(crate) fn granted(&mut self, until: Moment, gone: Duration, took: Duration) {
        let has_arrived = gone > took + ROUNDED && self.known == NONE && self.unanswered > 0;
        self.unanswered -= u8::from(has_arrived);
        self.in_flight = NONE;
        self.known = until;
    }

    /// The store's queue has granted the key, as the answer to a request that might have got a lease until `asked`.
    /// If that is the one on its way, it has arrived.
    pub(crate) fn granted_by_queue(&mut self, until: Moment, asked: Moment) {
        if asked >= self.in_flight {
            self.in_flight = NONE;
        }
        self.not_answered();
        self.known = until;
    }

    /// Nobody uses or renews the lease any more.
    pub(crate) fn given_up(&mut self, until: Moment) {
        self.known = until;
    }

    /// The store has answered a release. `found`: there was something to release.
    pub(crate) fn released(&mut self, found: bool) {
        // A lease that we did not know of was granted to a request without an answer, which so has arrived.
        let is_late = found && self.known == NONE && self.unanswered > 0;
        self.unanswered -= u8::from(is_late);
        self.known = NONE;
    }

    /// Whether the store has a lease for this owner, or a place in its queue, as far as it has told us.
    pub(crate) fn is_known(&self) -> bool {
        self.known > NONE
    }

    /// Whether the store has nothing for this owner, and no request is on its way.
    pub(crate) fn is_clear(&self) -> bool {
        (self.known, self.in_flight, self.unanswered) == (NONE, NONE, 0)
    }

    /// Whether an earlier request may have arrived without our knowledge since the last renewal, as of `now`. At least one
    /// renewal is sent in each `ttl`.
    pub(crate) fn may_be_late(&self, now: Moment, ttl: Duration) -> bool {
        self.unanswered > 0 && now < self.unanswered_until + ttl
    }

    /// Until when something has to be released, as of `now`.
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

    /// A request without an answer at 0, and one at 5 that was granted anew. Leases last 30 seconds.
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
        // The next release finds what the late request has got, and nothing else can come.
        state.released(true);
        assert!(state.is_clear());
    }

    #[test]
    fn a_lease_that_began_earlier_shows_that_its_request_has_arrived() {
        for (took, is_settled) in [(SECOND, true), (SECOND * 5, false)] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            state.asked(at(35));
            state.granted(at(30), SECOND * 5, took);
            state.released(true);
            assert_eq!(state.is_clear(), is_settled, "{took:?}");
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
        for answer in [Cleanup::did_nothing, |state: &mut Cleanup| state.taken(None)] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            answer(&mut state);
            assert!(state.is_clear());
            state.asked(at(31));
            state.not_answered();
            state.asked(at(32));
            answer(&mut state);
            assert_eq!(state.left_until(at(5)), Some(at(31)));
        }
    }

    #[test]
    fn a_grant_of_the_queue_answers_the_request_that_it_names() {
        for (asked, later) in [(30, None), (31, None), (29, Some(at(30)))] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            state.granted_by_queue(at(35), at(asked));
            state.released(true);
            assert_eq!(state.left_until(at(5)), later);
        }
    }

    #[test]
    fn rounding_by_the_store_does_not_settle_an_earlier_request() {
        for (gone, is_settled) in [(1_010, false), (1_011, true)] {
            let mut state = Cleanup::default();
            state.asked(at(30));
            state.asked(at(35));
            state.granted(at(35), Duration::from_millis(gone), SECOND);
            state.released(true);
            assert_eq!(state.is_clear(), is_settled, "{gone}");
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
