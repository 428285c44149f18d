//! The policy's decisions, in milliseconds after a caller's arrival.

use super::*;
use crate::lease::{Acquired, TakenReason, Waiting};
use crate::store::contract::waitlist::WaiterId;

const ZERO: Duration = Duration::ZERO;
const FREE: KeyState = KeyState::Available { idle: ZERO };

fn at(millis: u32) -> Moment {
    Moment::default() + MS * (100_000 + millis)
}

/// A caller whose announce delay ends after a second.
fn caller() -> OnDemand {
    OnDemand::new(params(4_000), at(0))
}

fn params(wait: u32) -> WaitParams {
    let waiting = Waiting::new(0, at(0), MS);
    WaitParams {
        waiting,
        started: at(0),
        deadline: at(wait),
        is_front: true,
        is_campaign: false,
        has_schedule: false,
        min_hold: None,
        queue_timeout: MS,
    }
}

fn held(age: u32) -> KeyState {
    KeyState::Taken { age: MS * age, rejection: Acquired::taken(MS * 60_000, None, TakenReason::Busy) }
}

fn status(waiters_ahead: u32, key_state: KeyState, token: u64) -> Standing {
    Standing {
        arrival: Some(1),
        waiters_ahead,
        first_waiter: None,
        other_waiters: waiters_ahead,
        grant_interval: MS * 20,
        should_attempt: false,
        token,
        key_state,
        list_time: Some(Moment::default()),
        is_bypassed: false,
        has_old_hold: false,
    }
}

fn request(caller: &mut OnDemand, last: Option<&Polled>, now: u32) -> WaitlistRequest {
    let mut request = WaitlistRequest::new(WaiterId(1), MS);
    caller.on_request(&mut request, last, at(now));
    request
}

/// Polls the list at `now`. Returns whether that announced it.
fn poll(caller: &mut OnDemand, last: &mut Option<Polled>, now: u32, status: Standing) -> bool {
    let request = request(caller, last.as_ref(), now);
    caller.on_response(request, last.as_ref(), &status, at(now));
    *last = Some((status, at(now)));
    request.announces
}

fn next_poll(caller: &mut OnDemand, last: Option<&Polled>, remaining: u32, now: u32) -> (u128, u32) {
    let poll = caller.next_poll(last, MS * remaining, at(now));
    (poll.after.as_millis(), poll.ignored_releases)
}

#[test]
fn patience_is_a_quarter_of_the_wait_up_to_a_limit() {
    assert_eq!(
        [400, 4_000, 60_000].map(|wait| announce_delay(params(wait)).as_millis()),
        [100, 1_000, 1_250]
    );
}

#[test]
fn a_caller_starts_the_list_once_its_patience_ends() {
    for (now, enlist, waited) in
        [(999, Enlist::BehindOthers, 999), (1_000, Enlist::Always, 1_000), (3_000, Enlist::Always, 1_000)]
    {
        let request = request(&mut caller(), None, now);
        assert_eq!((request.enlist, request.waited), (enlist, MS * waited));
    }
    let mut evicted = WaitlistRequest { arrival: Some(1), ..WaitlistRequest::new(WaiterId(1), MS) };
    caller().on_request(&mut evicted, None, at(0));
    assert_eq!(evicted.enlist, Enlist::Always);
}

#[test]
fn a_waiter_advances_the_clock_of_the_list() {
    let last = (status(0, FREE, 1), at(100));
    assert_eq!(request(&mut caller(), Some(&last), 350).list_time, Some(Moment::default() + MS * 250));
}

#[test]
fn a_list_that_fails_or_is_bypassed_is_left_alone_for_two_seconds() {
    let [mut failed, mut bypassed, mut served] = [(); 3].map(|()| caller());
    request(&mut failed, None, 0);
    poll(&mut bypassed, &mut None, 0, Standing { is_bypassed: true, ..status(0, FREE, 1) });
    poll(&mut served, &mut None, 0, status(0, FREE, 1));
    assert!(!served.is_suspended(at(0)));
    for mut caller in [failed, bypassed] {
        assert!(caller.skips_poll(None, true, at(1_999)) && !caller.skips_poll(None, true, at(2_000)));
        assert!(caller.after_rejection(None, MS, MS, at(1_999)).is_none());
    }
}

#[test]
fn a_wakeup_leads_straight_to_an_attempt_only_if_that_is_cheap_and_due() {
    let mut caller = caller();
    assert_eq!(next_poll(&mut caller, None, 0, 0), (100, 0));
    assert!(caller.skips_poll(None, false, at(99)) && !caller.skips_poll(None, true, at(100)));
    for (ahead, key, is_cheap, skips) in [
        (0, held(0), true, true),
        (1, FREE, true, true),
        (1, held(0), true, false),
        (0, held(0), false, false),
    ] {
        assert_eq!(caller.skips_poll(Some(&(status(ahead, key, 1), at(0))), is_cheap, at(50)), skips);
    }
}

#[test]
fn only_an_overtaken_first_waiter_announces_and_at_most_twice_a_second() {
    let mut caller = caller();
    let mut last = None;
    // The time, the waiters ahead, the key's token, and whether the request announces the list.
    for (now, ahead, token, announces) in [
        (0, 0, 1, false),
        (500, 0, 2, false),
        (999, 0, 2, false),
        (1_000, 0, 3, true),
        (1_500, 0, 3, false),
        (1_600, 0, 4, false),
        (1_700, 0, 4, true),
        (1_800, 0, 5, false),
        (2_199, 0, 5, false),
        (2_200, 0, 5, true),
        (3_000, 1, 6, false),
        (3_200, 0, 7, false),
        (3_300, 1, 7, false),
        (3_310, 0, 7, false),
        (3_320, 0, 8, false),
        (3_399, 0, 8, false),
        (3_400, 0, 8, true),
    ] {
        assert_eq!(poll(&mut caller, &mut last, now, status(ahead, held(0), token)), announces, "at {now}");
    }
}

#[test]
fn a_first_waiter_that_loses_races_is_suspected_later() {
    let mut caller = caller();
    let mut last = None;
    poll(&mut caller, &mut last, 0, status(1, held(0), 1));
    poll(&mut caller, &mut last, 1_900, status(1, held(0), 2));
    for (unused, reported) in [(50, 50), (500, 100), (2_000, 750)] {
        let suspected_waiter = Some((WaiterId(2), MS * unused));
        let mut request = WaitlistRequest { suspected_waiter, ..WaitlistRequest::new(WaiterId(1), MS) };
        caller.on_request(&mut request, last.as_ref(), at(2_000));
        assert_eq!(request.suspected_waiter, Some((WaiterId(2), MS * reported)));
    }
}

#[test]
fn a_waiter_far_back_sleeps_until_its_turn_is_near() {
    let mut caller = caller();
    let mut last = None;
    for (now, ahead, expected) in [
        (0, 19, (400, 13)),
        (40, 15, (160, 10)),
        (44, 11, (36, 7)),
        (2_000, 2, (550, 1)),
        (2_100, 1, (100, 0)),
        (2_200, 5, (100, 0)),
    ] {
        poll(&mut caller, &mut last, now, status(ahead, held(0), now.into()));
        assert_eq!(next_poll(&mut caller, last.as_ref(), 0, now), expected, "at {now}");
    }
    let mut last = None;
    poll(&mut caller, &mut last, 3_000, status(1, held(0), 1));
    assert_eq!(next_poll(&mut caller, last.as_ref(), 0, 3_000), (800, 0));
}

#[test]
fn timers_slow_down_during_a_long_hold_but_not_on_a_free_key() {
    let first = |key| Some((status(0, key, 1), at(0)));
    for (last, remaining, now, after) in [
        (None, 0, 300, 300),
        (None, 0, 700, 300),
        (first(held(0)), 0, 10, 100),
        (first(held(0)), 0, 5_000, 1_100),
        (first(held(0)), 30, 5_000, 30),
        (first(FREE), 0, 5_000, 100),
    ] {
        assert_eq!(next_poll(&mut caller(), last.as_ref(), remaining, now), (after, 0));
    }
}

#[test]
fn a_job_polls_when_minimum_holds_like_its_own_would_end() {
    for (ahead, key, after) in [(0, held(10), 20), (1, held(10), 50), (1, FREE, 30), (0, held(30), 100)] {
        let mut job = OnDemand::new(WaitParams { min_hold: Some(MS * 30), ..params(4_000) }, at(0));
        assert_eq!(next_poll(&mut job, Some(&(status(ahead, key, 1), at(0))), 0, 0), (after, 0));
    }
}

#[test]
fn lost_races_do_not_postpone_the_look_at_the_list() {
    let mut caller = caller();
    let after = |caller: &mut OnDemand, last: Option<&Polled>, remaining: u32, now| {
        caller.after_rejection(last, MS * remaining, MS * 7, at(now)).map(|poll| poll.after.as_millis())
    };
    assert_eq!(after(&mut caller, None, 0, 0), Some(100));
    assert_eq!(after(&mut caller, None, 0, 60), Some(40));
    assert_eq!(after(&mut caller, None, 25, 60), Some(25));
    poll(&mut caller, &mut None, 100, Standing { arrival: None, ..status(0, FREE, 1) });
    assert_eq!(after(&mut caller, None, 0, 150), Some(150));
    assert_eq!(after(&mut caller, Some(&(status(0, FREE, 1), at(200))), 0, 200), Some(7));
    assert_eq!(after(&mut caller, None, 0, 1_000), Some(7));
}
