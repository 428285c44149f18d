use std::num::NonZeroU32;

use super::fifo::UNUSED_RESERVATION_TIMEOUT;
use super::waiter::{INITIAL_RESERVATION_TIMEOUT, UNPOLLED_FRONT_TIMEOUT};
use super::*;
use crate::lease::Mode;
use crate::time::Moment;

const NOW: Moment = Moment::from_nanos(1);
const REQUIREMENTS: HandoffRequirements =
    HandoffRequirements { ttl: UNPOLLED_FRONT_TIMEOUT, lock_delay_nanos: 0, label: 0 };

fn join(queues: &WaitQueues, keys: &[&str], mode: Mode) -> Waiter {
    join_while_holding(queues, &[], keys, mode)
}

fn join_while_holding(queues: &WaitQueues, outer: &[&str], keys: &[&str], mode: Mode) -> Waiter {
    let outer = outer.iter().map(|key| Arc::from(*key)).collect();
    let requirements = (keys.len() == 1 && mode == Mode::Exclusive).then_some(REQUIREMENTS);
    let mut waiter = Waiter::new(
        keys.iter().map(|key| Arc::from(*key)).collect(),
        outer,
        QueueClass::default(),
        mode,
        requirements,
    );
    may_attempt(queues, &mut waiter, NOW);
    waiter
}

fn may_attempt(queues: &WaitQueues, waiter: &mut Waiter, now: Moment) -> bool {
    while matches!(waiter.poll_status(queues, now, Moment::NEVER).0, WaiterStatus::Ready { .. }) {
        if !waiter.advance_to_next_queue() {
            return true;
        }
    }
    false
}

fn count_attempting(queues: &WaitQueues, waiters: &mut [Waiter]) -> usize {
    waiters.iter_mut().map(|waiter| usize::from(may_attempt(queues, waiter, NOW))).sum()
}

fn reject(queues: &WaitQueues, waiter: &mut Waiter, index: usize, now: Moment) {
    waiter.end_unsuccessful_attempt(queues, Some(index), LastResponse::Busy(BusyReason::default()), now, now);
}

fn grant(queues: &WaitQueues, waiter: &mut Waiter) {
    waiter.on_granted(queues, &Arc::default(), true, false, NOW);
    assert_eq!(waiter.leave_queues(queues, NOW), None);
}

#[test]
fn a_lone_call_gets_a_queue_only_when_another_arrives() {
    for is_joined in [false, true] {
        let queues = WaitQueues::default();
        let new =
            || Waiter::new(["k".into()].into(), Vec::new(), QueueClass::default(), Mode::Exclusive, None);
        let mut first = new();
        let mut second = new();

        assert_eq!(first.try_count_as_waiting_once(&queues, 1), Ok(true));
        assert!(first.arrive_if_alone(&queues, NOW) && first.begin_attempt(&queues).is_front);
        assert!(queues.0.lock().by_key["k"].queues.is_empty());
        if is_joined {
            assert!(!second.arrive_if_alone(&queues, NOW) && !may_attempt(&queues, &mut second, NOW));
        }
        grant(&queues, &mut first);
        assert_eq!((queues.waiter_count(), queues.0.lock().by_key.len()), (0, is_joined.into()));
        let (status, _) = second.poll_status(&queues, NOW, Moment::NEVER);
        assert_eq!(status, WaiterStatus::Ready { is_woken: true, is_held_locally: is_joined });
    }
}

#[test]
fn waiters_are_served_in_arrival_order_across_modes_and_key_sets() {
    let queues = WaitQueues::default();
    let read = Mode::Shared;
    let write = Mode::Exclusive;
    let calls: [(&[&str], _); 5] =
        [(&["k"], write), (&["a", "k"], write), (&["k"], read), (&["k"], read), (&["k", "z"], write)];
    let mut waiters: Vec<_> = calls.iter().map(|(keys, mode)| join(&queues, keys, *mode)).collect();
    while !waiters.is_empty() {
        assert!(may_attempt(&queues, &mut waiters[0], NOW));
        assert_eq!(count_attempting(&queues, &mut waiters), 1);
        grant(&queues, &mut waiters.remove(0));
    }
    assert!(queues.0.lock().by_key.is_empty());
}

#[test]
fn readers_and_permit_holders_attempt_together_until_one_is_rejected() {
    for (mode, at_first, after_a_grant) in
        [(Mode::Shared, 20, 19), (Mode::Permits(NonZeroU32::MIN.saturating_add(4)), 5, 2)]
    {
        let queues = WaitQueues::default();
        let mut waiters: Vec<_> = (0..20).map(|_| join(&queues, &["k"], mode)).collect();
        waiters.extend([join(&queues, &["k"], Mode::Exclusive), join(&queues, &["k"], mode)]);
        assert_eq!(count_attempting(&queues, &mut waiters), at_first);
        reject(&queues, &mut waiters[1], 0, NOW);
        assert_eq!(count_attempting(&queues, &mut waiters), 1);
        grant(&queues, &mut waiters.remove(0));
        assert_eq!(count_attempting(&queues, &mut waiters), after_a_grant);
    }
}

#[test]
fn an_expired_reservation_grows_with_its_overrun_and_moves_to_the_other_key() {
    let queues = WaitQueues::default();
    let mut both = join(&queues, &["a", "b"], Mode::Exclusive);
    let mut now = NOW;
    let mut singles = ["a", "b"].map(|key| join(&queues, &[key], Mode::Exclusive));
    reject(&queues, &mut both, 0, now);
    assert!(may_attempt(&queues, &mut singles[1], now), "a later key is not reserved");
    for (busy, factor, overrun) in [(1, 1, 100), (0, 4, 0), (1, 5, 4), (0, 7, 0)] {
        reject(&queues, &mut both, busy, now);
        assert_eq!(
            both.poll_status(&queues, now, Moment::NEVER).1,
            now + INITIAL_RESERVATION_TIMEOUT * factor
        );
        assert!(singles.iter_mut().all(|single| !may_attempt(&queues, single, now)));
        now = now + INITIAL_RESERVATION_TIMEOUT * factor;
        assert!(may_attempt(&queues, &mut both, now) && may_attempt(&queues, &mut singles[1 - busy], now));
        assert!(both.key_rank(busy, Moment::NEVER) < both.key_rank(1 - busy, Moment::NEVER));
        now = now + INITIAL_RESERVATION_TIMEOUT * overrun;
    }
}

#[test]
fn a_writer_keeps_sharers_off_its_earlier_key_for_as_long_as_it_has_waited() {
    let queues = WaitQueues::default();
    let waited = Duration::from_secs(4);
    let mut both = join(&queues, &["a", "b"], Mode::Exclusive);
    let since = NOW + waited;
    reject(&queues, &mut both, 0, NOW);
    reject(&queues, &mut both, 1, since);
    for now in [since, since + INITIAL_RESERVATION_TIMEOUT] {
        assert!(may_attempt(&queues, &mut both, now));
    }
    let excludes_sharers = |at| both.key_rank(0, at) < both.key_rank(1, at);
    assert!(!both.is_queued_for_key(0));
    assert!(excludes_sharers(since + waited * 9 / 10) && !excludes_sharers(since + waited));
}

#[test]
fn one_waiter_passes_the_reservation_of_a_key_that_was_never_busy() {
    let queues = WaitQueues::default();
    let later = NOW + UNUSED_RESERVATION_TIMEOUT;
    let _both = join(&queues, &["a", "b"], Mode::Exclusive);
    let [mut first, mut second] = [(); 2].map(|()| join(&queues, &["a"], Mode::Exclusive));
    assert_eq!(first.poll_status(&queues, NOW, Moment::NEVER).1, later);
    let passes = |waiter: &mut Waiter, now| {
        let (status, _) = waiter.poll_status(&queues, now, Moment::NEVER);
        matches!(status, WaiterStatus::Behind { may_attempt_once: true, .. })
    };
    assert!(!passes(&mut first, NOW) && passes(&mut first, later) && !passes(&mut second, later));
    grant(&queues, &mut first);
    assert!(!passes(&mut second, later));
}

#[test]
fn a_reservation_that_expires_while_the_awaited_key_is_free_does_not_grow_or_reroute() {
    let queues = WaitQueues::default();
    let mut both = join(&queues, &["a", "b"], Mode::Exclusive);
    let later = NOW + INITIAL_RESERVATION_TIMEOUT;
    both.end_unsuccessful_attempt(&queues, Some(1), LastResponse::None, NOW, NOW);
    assert!(may_attempt(&queues, &mut both, later) && !both.is_queued_for_key(0));
    reject(&queues, &mut both, 0, later);
    assert!(!both.is_queued_for_key(1));
    reject(&queues, &mut both, 1, later);
    assert_eq!(both.poll_status(&queues, later, Moment::NEVER).1, later + INITIAL_RESERVATION_TIMEOUT);
}

#[test]
fn a_reservation_ends_when_the_awaited_holder_requests_the_reserved_key() {
    let queues = WaitQueues::default();
    let mut both = join(&queues, &["a", "b"], Mode::Exclusive);
    reject(&queues, &mut both, 1, NOW);
    join_while_holding(&queues, &["b"], &["a"], Mode::Exclusive).leave_queues(&queues, NOW);
    let mut unrelated = join_while_holding(&queues, &["c"], &["a"], Mode::Exclusive);
    assert!(may_attempt(&queues, &mut both, NOW) && !may_attempt(&queues, &mut unrelated, NOW));
    let _nested = join_while_holding(&queues, &["c", "b"], &["a"], Mode::Exclusive);
    assert!(may_attempt(&queues, &mut both, NOW) && may_attempt(&queues, &mut unrelated, NOW));
    assert!(both.key_rank(1, NOW) < both.key_rank(0, NOW));
    reject(&queues, &mut both, 0, NOW);
    assert!(both.is_queued_for_key(1));
    assert_eq!(
        both.poll_status(&queues, NOW, Moment::NEVER).1,
        NOW + INITIAL_RESERVATION_TIMEOUT + Duration::from_millis(62),
        "it grows by the minimum, a quarter"
    );
}

#[test]
fn a_stalled_front_waiter_is_skipped_until_it_is_polled_again() {
    let queues = WaitQueues::default();
    let [mut first, mut second] = [(); 2].map(|()| join(&queues, &["k"], Mode::Exclusive));
    assert!(!may_attempt(&queues, &mut second, NOW + UNPOLLED_FRONT_TIMEOUT / 2));
    let later = NOW + UNPOLLED_FRONT_TIMEOUT;
    assert!(may_attempt(&queues, &mut second, later));
    assert!(may_attempt(&queues, &mut first, later) && !may_attempt(&queues, &mut second, later));
}

#[test]
fn a_lease_is_handed_off_only_to_a_front_waiter_that_can_accept_it() {
    let queues = WaitQueues::default();
    let owner = Owner::random();
    assert!(!queues.try_hand_off("k", REQUIREMENTS, owner));

    let [first, mut second, reader] =
        [Mode::Exclusive, Mode::Exclusive, Mode::Shared].map(|mode| join(&queues, &["k"], mode));
    assert!(!queues.try_hand_off(
        "k",
        HandoffRequirements { ttl: INITIAL_RESERVATION_TIMEOUT, ..REQUIREMENTS },
        owner
    ));

    assert!(queues.try_hand_off("k", REQUIREMENTS, owner));
    assert_eq!((second.take_handoff(&queues), first.leave_queues(&queues, NOW)), (None, None));
    assert_eq!(second.take_handoff(&queues), Some(owner));

    second.begin_attempt(&queues);
    assert!(!queues.try_hand_off("k", REQUIREMENTS, owner), "it awaits a response");

    reject(&queues, &mut second, 0, NOW);
    assert!(queues.try_hand_off("k", REQUIREMENTS, owner));
    assert_eq!(second.leave_queues(&queues, NOW), Some(owner), "a reader cannot take it over");
    assert_eq!(reader.take_handoff(&queues), None);
}

#[test]
fn a_long_queue_that_times_out_between_two_holders_makes_few_last_attempts() {
    let queues = WaitQueues::default();
    let mut waiters: Vec<_> =
        (0..100).map(|n| join(&queues, &["from", &format!("to{n}")], Mode::Exclusive)).collect();
    let uninformed = |waiters: &[Waiter]| {
        waiters
            .iter()
            .filter(|waiter| {
                matches!(waiter.key_index_and_recent_response(&queues, NOW, NOW).1, LastResponse::None)
            })
            .count()
    };
    // The store may be down, which must not be reported as busy.
    assert_eq!(uninformed(&waiters), 100);
    // The key is free, but reserved for another process.
    waiters[0].end_unsuccessful_attempt(&queues, Some(0), LastResponse::None, NOW, NOW);
    assert_eq!(uninformed(&waiters), 4);
}

#[test]
fn only_a_front_that_is_cancelled_in_its_first_attempt_starts_a_probe() {
    let permits = Mode::Permits(NonZeroU32::MIN);
    for (mode, had_response, probes) in
        [(permits, false, true), (permits, true, false), (Mode::Exclusive, false, false)]
    {
        let queues = WaitQueues::default();
        let [mut front, next, mut middle, mut newest] = [(); 4].map(|()| join(&queues, &["k"], mode));
        if had_response {
            reject(&queues, &mut front, 0, NOW);
        }
        front.begin_attempt(&queues);
        front.leave_queues(&queues, NOW);
        assert!(!may_attempt(&queues, &mut middle, NOW));
        assert_eq!(may_attempt(&queues, &mut newest, NOW), probes);
        // The next front is likely to be cancelled too, so its first attempt stays out of the waitlist.
        assert_eq!(next.begin_attempt(&queues).is_front, !probes);
        assert!(next.begin_attempt(&queues).is_front);
        reject(&queues, &mut newest, 0, NOW);
        assert!(!may_attempt(&queues, &mut newest, NOW));
    }
}
