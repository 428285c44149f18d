//! Boundary cases of the requests on an exclusive lease.

use super::*;
use crate::lease::Reopened;

fn held() -> (Entry, Lease) {
    let (mut record, lease) = (Entry::default(), lease());
    take(&mut record, &lease, at(0));
    (record, lease)
}

fn once_per(seconds: u32) -> Lease {
    Lease { once_per: Some(SECOND * seconds), ..lease() }
}

#[test]
fn a_repeated_acquire_returns_the_same_token_block_and_remark() {
    let (mut record, _) = held();
    let block = Lease { tokens: 5, ..lease() };
    let first = take(&mut record, &block, at(10));
    assert_eq!(take(&mut record, &block, at(10)), first);
    assert_eq!(block.take_remark(), Some(Remark::TakenOver(Arc::default())));
}

#[test]
fn the_largest_token_is_granted() {
    let last = Lease { token_floor: Some(LARGEST_TOKEN), ..lease() };
    assert_eq!(take(&mut Entry::default(), &last, at(0)), LARGEST_TOKEN);
}

#[test]
fn a_renewal_to_the_same_expiry_changes_nothing() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let (mut record, lease) = (Entry::default(), Lease { mode, ..lease() });
        take(&mut record, &lease, at(0));
        let before = record.clone();
        ask(&mut record, Renew(&Lease { ttl: TTL / 2, ..lease }), at(5));
        assert_eq!(record, before, "{mode:?}");
    }
}

#[test]
fn a_response_states_what_it_relies_on() {
    assert_eq!(Acquire::relies(&Acquired::granted(FencingToken::new(1), TTL)), Relies::Time);
    assert_eq!(Acquire::relies(&Acquired::Spent), Relies::Record);
    assert_eq!(Renew::relies(&Renewed::renewed(TTL)), Relies::Time);
    assert_eq!(Renew::relies(&Renewed::Lost), Relies::Record);
    assert_eq!(Release::relies(&Released::Released), Relies::Record);
    assert_eq!(Release::relies(&Released::NotHeld), Relies::Silence);
}

#[test]
fn a_pinned_record_is_taken_for_everyone_but_its_owner() {
    let (record, owner) = held();
    let taken = Acquired::taken(Duration::ZERO, Some(Arc::default()));
    assert_eq!(Acquire(&lease()).while_pinned(&record), Some(taken));
    assert_eq!(Acquire(&owner).while_pinned(&record), None);
    assert_eq!(Reopen(FencingToken::new(record.token)).while_pinned(&record), Some(Reopened::Taken));
}

#[test]
fn an_expired_lease_gets_no_minimum_hold() {
    for mode in [Mode::Exclusive, Mode::Shared] {
        let (mut record, lease) = (Entry::default(), Lease { mode, ..lease() });
        take(&mut record, &lease, at(0));
        ask(&mut record, Release(&lease, Some(TTL * 2)), at(10));
        assert_eq!(record.state(at(10).now), RecordState::Free, "{mode:?}");
    }
}

#[test]
fn only_an_exclusive_waiter_with_a_watch_is_queued() {
    for (mode, watch) in [(Mode::Shared, 7), (Mode::Exclusive, 0)] {
        let (waiter, waiting) = (Lease { mode, ..lease() }, Waiting::new(watch, at(0).now, TTL));
        let (response, event) = step(&mut held().0, Join(&waiter, waiting), at(0)).unwrap();
        assert_eq!(response, Acquired::taken(TTL, Some(Arc::default())));
        assert_eq!(event, Some(News::Wanted("k".into(), 0)));
    }
}

#[test]
fn an_opened_queue_leaves_a_released_key_free() {
    let (mut record, owner) = held();
    ask(&mut record, Join(&lease(), Waiting::new(7, at(0).now, TTL)), at(0));
    assert_eq!(step(&mut record, Open(&owner.key), at(0)).unwrap().1, Some(News::Wanted("k".into(), 0)));
    assert_eq!(step(&mut record, Release(&owner, None), at(1)).unwrap().1, Some(News::Freed("k".into())));
}

#[test]
fn a_forced_release_needs_a_lease_and_its_token() {
    let (mut record, owner) = held();
    let token = FencingToken::new(record.token);
    assert_eq!(ask(&mut record, Force(&owner.key, FencingToken::new(1)), at(1)), Forced::Changed);
    ask(&mut record, Release(&owner, None), at(1));
    assert_eq!(ask(&mut record, Force(&owner.key, token), at(1)), Forced::Changed);
}

#[test]
fn a_window_stays_used_if_the_clock_goes_back_by_less_than_an_hour() {
    let (daily, midnight) = (once_per(86_400), SECOND * 86_400 * 20_000);
    let left = |back| window_left(&daily, midnight, midnight.saturating_sub(SECOND * back));
    assert_eq!(left(3_599), Some(SECOND * (86_400 + 3_599)));
    assert_eq!(left(3_600), None);
}

#[test]
fn the_window_before_the_first_offset_is_a_window_too() {
    let lease = Lease { window_offset: SECOND * 30, ..once_per(60) };
    assert_eq!(window_left(&lease, SECOND, SECOND * 10), Some(SECOND * 20));
}

#[test]
fn an_unused_grant_is_backdated_to_just_before_its_window() {
    let (mut record, first) = (Entry::default(), once_per(60));
    take(&mut record, &first, at(45));
    ask(&mut record, Release(&first.to_unused(), None), at(46));
    let tick = Duration::from_millis(1);
    assert_eq!((record.granted + tick, record.granted_wall + tick), (at(40).now, at(40).wall));
    take(&mut record, &once_per(60), at(46));
}

#[test]
fn reopening_needs_a_free_key_and_its_token() {
    let (mut record, _) = held();
    let token = record.token;
    let mut reopen = |token, seconds| ask(&mut record, Reopen(FencingToken::new(token)), at(seconds));
    assert_eq!(reopen(token, 9), Reopened::Taken);
    assert_eq!(reopen(token - 1, 10), Reopened::Taken);
    assert_eq!(reopen(token, 10), Reopened::Reopened);
    assert_eq!(reopen(token, 10), Reopened::NotUsed);
    assert_eq!(record.token, token + 1);
    take(&mut record, &once_per(60), at(10));
}

#[test]
fn a_damaged_token_does_not_wrap_around() {
    let (mut record, token) = (Entry { token: u64::MAX, ..held().0 }, FencingToken::new(u64::MAX));
    assert_eq!(ask(&mut record, Force(&"k".into(), token), at(1)), Forced::Released);
    assert_eq!(ask(&mut record, Reopen(token), at(1)), Reopened::Reopened);
    assert_eq!(record.token, u64::MAX);
}
