use std::num::NonZeroU32;

use super::waiter::{RESERVATION, STALL_TIMEOUT};
use super::*;
use crate::lease::Mode;
use crate::time::Moment;

const NOW: Moment = Moment::from_nanos(1);
const PLAIN: HandoffRequirements = HandoffRequirements { ttl: STALL_TIMEOUT, lock_delay: Duration::ZERO };

fn join(queues: &WaitQueues, keys: &[&str], mode: Mode) -> Waiter {
    let accepts = (keys.len() == 1 && mode == Mode::Exclusive).then_some(PLAIN);
    let mut waiter =
        Waiter::new(keys.iter().map(|key| Arc::from(*key)).collect(), Lane::default(), mode, accepts);
    may_attempt(queues, &mut waiter, NOW);
    waiter
}

fn may_attempt(queues: &WaitQueues, waiter: &mut Waiter, now: Moment) -> bool {
    while matches!(waiter.poll(queues, now, Moment::NEVER).0, Status::Ready { .. }) {
        if !waiter.advance() {
            return true;
        }
    }
    false
}

fn attempting(queues: &WaitQueues, waiters: &mut [Waiter]) -> usize {
    waiters.iter_mut().map(|waiter| usize::from(may_attempt(queues, waiter, NOW))).sum()
}

fn reject(queues: &WaitQueues, waiter: &mut Waiter, index: usize, now: Moment) {
    waiter.end_attempt(queues, Some(index), LastResponse::Busy(Obstacle::default()), now, now);
}

fn grant(queues: &WaitQueues, waiter: &Waiter) {
    waiter.granted(queues, &Arc::default(), true, NOW);
    assert_eq!(waiter.leave(queues, NOW), None);
}

#[test]
fn all_modes_and_key_sets_share_one_order() {
    let queues = WaitQueues::default();
    let (read, write) = (Mode::Shared, Mode::Exclusive);
    let calls: [(&[&str], _); 5] =
        [(&["k"], write), (&["a", "k"], write), (&["k"], read), (&["k"], read), (&["k", "z"], write)];
    let mut waiters: Vec<_> = calls.iter().map(|(keys, mode)| join(&queues, keys, *mode)).collect();
    while !waiters.is_empty() {
        assert!(may_attempt(&queues, &mut waiters[0], NOW));
        assert_eq!(attempting(&queues, &mut waiters), 1);
        grant(&queues, &waiters.remove(0));
    }
    assert!(queues.0.lock().by_key.is_empty());
}

#[test]
fn sharers_proceed_together_until_one_is_rejected() {
    for (mode, at_first, after_a_grant) in
        [(Mode::Shared, 20, 19), (Mode::Permits(NonZeroU32::MIN.saturating_add(4)), 5, 2)]
    {
        let queues = WaitQueues::default();
        let mut waiters: Vec<_> = (0..20).map(|_| join(&queues, &["k"], mode)).collect();
        waiters.extend([join(&queues, &["k"], Mode::Exclusive), join(&queues, &["k"], mode)]);
        assert_eq!(attempting(&queues, &mut waiters), at_first);
        reject(&queues, &mut waiters[1], 0, NOW);
        assert_eq!(attempting(&queues, &mut waiters), 1);
        grant(&queues, &waiters.remove(0));
        assert_eq!(attempting(&queues, &mut waiters), after_a_grant);
    }
}

#[test]
fn later_keys_are_never_reserved_and_earlier_ones_for_a_growing_time() {
    let queues = WaitQueues::default();
    let (mut both, mut now) = (join(&queues, &["a", "b"], Mode::Exclusive), NOW);
    let [mut a, mut b] = ["a", "b"].map(|key| join(&queues, &[key], Mode::Exclusive));
    for reservation in [RESERVATION, RESERVATION * 4, RESERVATION * 16] {
        reject(&queues, &mut both, 1, now);
        assert_eq!(both.poll(&queues, now, Moment::NEVER).1, now + reservation);
        assert!(!may_attempt(&queues, &mut a, now) && !may_attempt(&queues, &mut b, now));
        now = now + reservation;
        assert!(may_attempt(&queues, &mut both, now) && may_attempt(&queues, &mut a, now));
        reject(&queues, &mut both, 0, now);
        assert!(!may_attempt(&queues, &mut a, now) && may_attempt(&queues, &mut b, now));
    }
}

#[test]
fn a_front_that_is_not_polled_is_passed_over_until_it_is() {
    let queues = WaitQueues::default();
    let [mut first, mut second] = [(); 2].map(|()| join(&queues, &["k"], Mode::Exclusive));
    assert!(!may_attempt(&queues, &mut second, NOW + STALL_TIMEOUT / 2));
    let later = NOW + STALL_TIMEOUT;
    assert!(may_attempt(&queues, &mut second, later));
    assert!(may_attempt(&queues, &mut first, later) && !may_attempt(&queues, &mut second, later));
}

#[test]
fn a_lease_is_left_only_for_a_front_that_can_take_it() {
    let (queues, owner) = (WaitQueues::default(), Owner::random());
    assert!(!queues.hand_off("k", PLAIN, owner));
    let [first, mut second, reader] =
        [Mode::Exclusive, Mode::Exclusive, Mode::Shared].map(|mode| join(&queues, &["k"], mode));
    assert!(!queues.hand_off("k", HandoffRequirements { ttl: RESERVATION, ..PLAIN }, owner));
    assert!(queues.hand_off("k", PLAIN, owner));
    assert_eq!((second.take_handoff(&queues), first.leave(&queues, NOW)), (None, None));
    assert_eq!(second.take_handoff(&queues), Some(owner));
    second.begin_attempt(&queues);
    assert!(!queues.hand_off("k", PLAIN, owner), "it awaits a response");
    reject(&queues, &mut second, 0, NOW);
    assert!(queues.hand_off("k", PLAIN, owner));
    assert_eq!(second.leave(&queues, NOW), Some(owner), "a reader cannot take it over");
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
            .filter(|waiter| matches!(waiter.last_response(&queues, NOW, NOW).1, LastResponse::None))
            .count()
    };
    // The store may be down, which must not be reported as busy.
    assert_eq!(uninformed(&waiters), 100);
    // The key is free, but left to another process.
    waiters[0].end_attempt(&queues, Some(0), LastResponse::None, NOW, NOW);
    assert_eq!(uninformed(&waiters), 4);
}
