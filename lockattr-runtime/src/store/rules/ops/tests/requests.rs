//! Boundary cases of the requests on an exclusive lease.

use super::*;
use crate::lease::{AdminAction, Administered, Paused, Reopened};

fn held_record() -> (RecordData, Lease) {
    let mut record = RecordData::default();
    let lease = lease();
    expect_grant(&mut record, &lease, at(0));
    (record, lease)
}

fn once_per(seconds: u32) -> Lease {
    Lease { once_per: Some(SECOND * seconds), ..lease() }
}

#[test]
fn a_repeated_acquire_returns_the_same_token_block() {
    let (mut record, _) = held_record();
    let block = Lease { tokens: 5, ..lease() };
    let first = expect_grant(&mut record, &block, at(10));
    assert_eq!(expect_grant(&mut record, &block, at(10)), first);
}

#[test]
fn the_largest_token_is_granted() {
    let last = Lease { token_floor: Some(MAX_TOKEN), ..lease() };
    assert_eq!(expect_grant(&mut RecordData::default(), &last, at(0)), MAX_TOKEN);
}

#[test]
fn a_renewal_to_the_same_expiry_changes_nothing() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let mut record = RecordData::default();
        let lease = Lease { mode, ..lease() };
        expect_grant(&mut record, &lease, at(0));
        let before = record.clone();
        apply(&mut record, Renew(&Lease { ttl: TTL / 2, ..lease }), at(5));
        assert_eq!(record, before, "{mode:?}");
    }
}

#[test]
fn each_response_declares_whether_it_depends_on_record_clock_or_pending_writes() {
    assert_eq!(
        Acquire::response_depends_on(&Acquired::granted(FencingToken::new(1), TTL)),
        ResponseDependsOn::Clock
    );
    assert_eq!(Acquire::response_depends_on(&Acquired::Spent), ResponseDependsOn::Record);
    assert_eq!(Renew::response_depends_on(&Renewed::renewed(TTL)), ResponseDependsOn::Clock);
    assert_eq!(Renew::response_depends_on(&Renewed::Lost), ResponseDependsOn::Record);
    assert_eq!(Release::response_depends_on(&Released::Released), ResponseDependsOn::Record);
    assert_eq!(Release::response_depends_on(&Released::NotHeld), ResponseDependsOn::NoPendingWrite);
}

#[test]
fn a_pinned_record_is_reported_as_held_except_to_its_owner() {
    let (record, owner) = held_record();
    let taken = Acquired::taken(Duration::ZERO, Some(Arc::default()), TakenReason::Busy);
    assert_eq!(Acquire(&lease()).response_while_pinned(&record), Some(taken));
    assert_eq!(Acquire(&owner).response_while_pinned(&record), None);
    assert_eq!(Reopen(FencingToken::new(record.token)).response_while_pinned(&record), Some(Reopened::Taken));
}

#[test]
fn an_operator_learns_that_a_pinned_record_is_held_but_cannot_release_it() {
    let (record, _) = held_record();
    let token = FencingToken::new(record.token);
    let response = |action| Administer(&"k".into(), action).response_while_pinned(&record);
    assert_eq!(response(AdminAction::Pause(TTL)), Some(Administered::Paused(Paused::Held)));
    assert_eq!(response(AdminAction::Reopen(token)), Some(Administered::Reopened(Reopened::Taken)));
    assert_eq!(response(AdminAction::ForceRelease(token)), None);
}

#[test]
fn an_expired_lease_gets_no_minimum_hold() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let mut record = RecordData::default();
        let lease = Lease { mode, ..lease() };
        expect_grant(&mut record, &lease, at(0));
        apply(&mut record, Release(&lease, Some(TTL * 2)), at(10));
        assert_eq!(record.state(at(10).now), RecordState::Free, "{mode:?}");
    }
}

#[test]
fn only_an_exclusive_waiter_with_a_watch_is_queued() {
    for (mode, watch) in [(Mode::Shared, 7), (Mode::Exclusive, 0)] {
        let waiter = Lease { mode, ..lease() };
        let waiting = Waiting::new(watch, at(0).now, TTL);
        let (response, event) =
            step(&mut held_record().0, AcquireOrEnqueue(&waiter, waiting), at(0)).unwrap();
        assert_eq!(response, Acquired::taken(TTL, Some(Arc::default()), TakenReason::Busy));
        assert_eq!(event, Some(WatchEvent::Wanted("k".into(), 0)));
    }
}

#[test]
fn a_suspended_queue_leaves_a_released_key_free() {
    let (mut record, owner) = held_record();
    apply(&mut record, AcquireOrEnqueue(&lease(), Waiting::new(7, at(0).now, TTL)), at(0));
    assert_eq!(
        step(&mut record, SuspendQueueGrants(&owner.key), at(0)).unwrap().1,
        Some(WatchEvent::Wanted("k".into(), 0))
    );
    assert_eq!(
        step(&mut record, Release(&owner, None), at(1)).unwrap().1,
        Some(WatchEvent::Freed("k".into()))
    );
}

#[test]
fn a_forced_release_needs_a_lease_and_its_token() {
    let (mut record, owner) = held_record();
    let token = FencingToken::new(record.token);
    assert_eq!(apply(&mut record, ForceRelease(&owner.key, FencingToken::new(1)), at(1)), Forced::StaleToken);
    apply(&mut record, Release(&owner, None), at(1));
    assert_eq!(apply(&mut record, ForceRelease(&owner.key, token), at(1)), Forced::StaleToken);
}

#[test]
fn a_window_stays_used_if_the_clock_goes_back_by_less_than_an_hour() {
    let daily = once_per(86_400);
    let midnight = SECOND * 86_400 * 20_000;
    let left = |back| time_left_in_used_window(&daily, midnight, midnight.saturating_sub(SECOND * back));
    assert_eq!(left(3_599), Some(SECOND * (86_400 + 3_599)));
    assert_eq!(left(3_600), None);
}

#[test]
fn the_time_before_the_first_offset_counts_as_a_window() {
    let lease = Lease { window_offset: SECOND * 30, ..once_per(60) };
    assert_eq!(time_left_in_used_window(&lease, SECOND, SECOND * 10), Some(SECOND * 20));
}

#[test]
fn an_unused_grant_is_backdated_to_just_before_its_window() {
    let mut record = RecordData::default();
    let first = once_per(60);
    expect_grant(&mut record, &first, at(45));
    apply(&mut record, Release(&first.clone_with_window_unused(), None), at(46));
    let tick = Duration::from_millis(1);
    assert_eq!((record.granted + tick, record.granted_wall + tick), (at(40).now, at(40).wall));
    expect_grant(&mut record, &once_per(60), at(46));
}

#[test]
fn reopening_needs_a_free_key_and_its_token() {
    let (mut record, _) = held_record();
    let token = record.token;
    let mut reopen = |token, seconds| apply(&mut record, Reopen(FencingToken::new(token)), at(seconds));
    assert_eq!(reopen(token, 9), Reopened::Taken);
    assert_eq!(reopen(token - 1, 10), Reopened::Taken);
    assert_eq!(reopen(token, 10), Reopened::Reopened);
    assert_eq!(reopen(token, 10), Reopened::NotUsed);
    assert_eq!(record.token, token + 1);
    expect_grant(&mut record, &once_per(60), at(10));
}

#[test]
fn a_damaged_token_does_not_wrap_around() {
    let mut record = RecordData { token: u64::MAX, ..held_record().0 };
    let token = FencingToken::new(u64::MAX);
    assert_eq!(apply(&mut record, ForceRelease(&"k".into(), token), at(1)), Forced::Released);
    assert_eq!(apply(&mut record, Reopen(token), at(1)), Reopened::Reopened);
    assert_eq!(record.token, u64::MAX);
}

#[test]
fn an_expired_lease_gets_the_rest_of_its_minimum_hold_only_if_it_is_a_success() {
    let kept = RecordState::Kept { remaining: SECOND * 45 };
    for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits(std::num::NonZeroU32::MIN)] {
        for (is_success, seconds, expected) in
            [(true, 15, &kept), (false, 15, &RecordState::Free), (true, 60, &RecordState::Free)]
        {
            let mut record = RecordData::default();
            let lease = Lease { mode, is_success, ..lease() };
            expect_grant(&mut record, &lease, at(0));
            let response = apply(&mut record, Release(&lease, Some(SECOND * 60)), at(seconds));
            assert_eq!(response, Released::Released);
            assert_eq!(&record.state(at(seconds).now), expected, "{mode:?}, {is_success}, {seconds}");
        }
    }
}

#[test]
fn a_late_success_changes_nothing_after_another_grant() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let mut record = RecordData::default();
        let late = Lease { mode, is_success: true, ..lease() };
        expect_grant(&mut record, &late, at(0));
        expect_grant(&mut record, &Lease { mode, ..lease() }, at(15));
        let before = record.clone();
        assert_ne!(apply(&mut record, Release(&late, Some(SECOND * 60)), at(16)), Released::Released);
        assert_eq!(record, before, "{mode:?}");
    }
}

#[test]
fn a_late_success_uses_up_the_window_of_a_provisional_lease() {
    let run = || Lease { owner: Owner::random().into_provisional(), ..once_per(60) };
    let mut record = RecordData::default();
    let late = Lease { is_success: true, ..run() };
    expect_grant(&mut record, &late, at(0));
    expect_grant(&mut record.clone(), &run(), at(15));
    assert_eq!(apply(&mut record, Release(&late, None), at(15)), Released::Released);
    assert_eq!(expect_held(&mut record, &run(), at(15)), SECOND * 25);
}

#[test]
fn a_token_ahead_of_the_clock_never_moves_a_grant_into_the_next_window() {
    let lease = Lease { owner: Owner::random().into_provisional(), ..once_per(60) };
    let wall = SECOND * 59;
    for (token, expected) in [(59_999_999, Duration::from_micros(59_999_999)), (60_000_000, wall)] {
        let mut record = RecordData { token, granted_wall: wall, ..RecordData::default() };
        window::record_used_window(&mut record, &lease, wall);
        assert_eq!(record.granted_wall, expected);
    }
}

#[test]
fn a_dead_holders_lease_expires_at_once_unless_it_was_unused() {
    for (is_unused, keeps_owner) in [(false, true), (true, false)] {
        let (mut record, lease) = held_record();
        let dead = Lease { is_holder_dead: true, is_unused, ..lease };
        assert_eq!(apply(&mut record, Release(&dead, None), at(1)), Released::Released);
        assert_eq!((record.remaining(at(1).now), record.owner.is_some()), (Duration::ZERO, keeps_owner));
    }
}
