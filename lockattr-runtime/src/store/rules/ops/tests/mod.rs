//! Tests each rule on a single record, with a manual clock.

mod buckets;
mod groups;
mod outcomes;
mod pauses;
mod remarks;
mod requests;

use super::*;
use crate::lease::Owner;
use crate::lease::{Acquired, RecordState, RecordUse, Waiting};
use crate::time::Moment;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

/// The clocks `seconds` after a base time large enough that no subtraction saturates. The wall clock is far ahead of
/// the monotonic clock.
fn at(seconds: u32) -> ClockReading {
    let now = Moment::from_nanos(1_000_000_000_000) + SECOND * seconds;
    ClockReading { now, wall: SECOND * (1_700_000_000 + seconds) }
}

fn lease() -> Lease {
    Lease::new("k", Owner::random(), TTL)
}

fn apply<R: Rule>(record: &mut RecordData, request: R, at: ClockReading) -> R::Response {
    step(record, request, at).unwrap().0
}

#[track_caller]
fn expect_grant(record: &mut RecordData, lease: &Lease, at: ClockReading) -> u64 {
    match apply(record, Acquire(lease), at) {
        Acquired::Granted { token, remaining, .. } => {
            assert_eq!(remaining, lease.ttl);
            token.get()
        }
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn expect_held(record: &mut RecordData, lease: &Lease, at: ClockReading) -> Duration {
    match apply(record, Acquire(lease), at) {
        Acquired::Taken { remaining, .. } => remaining,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_owner_is_granted_at_most_one_lease() {
    let mut record = RecordData::default();
    let one = lease();
    let two = lease();

    let token = expect_grant(&mut record, &one, at(0));
    let again = apply(&mut record, Acquire(&one), at(4));
    assert_eq!(again, Acquired::granted(FencingToken::new(token), SECOND * 6));
    assert_eq!(expect_held(&mut record, &two, at(4)), SECOND * 6);
    assert_eq!(apply(&mut record, Release(&one, None), at(5)), Released::Released);
    assert_eq!(apply(&mut record, Release(&one, None), at(5)), Released::AlreadyReleased);
    assert_eq!(apply(&mut record, Release(&two, None), at(5)), Released::NotHeld);
    assert_eq!(apply(&mut record, Acquire(&one), at(5)), Acquired::Spent);
    assert!(expect_grant(&mut record, &two, at(5)) > token);
    assert_eq!(apply(&mut record, Acquire(&one), at(6)), Acquired::Spent);
    assert_eq!(apply(&mut record, Release(&one, None), at(6)), Released::NotHeld);
}

#[test]
fn an_expired_lease_blocks_others_for_their_lock_delay() {
    let mut record = RecordData::default();
    let first = lease();
    expect_grant(&mut record, &first, at(0));
    let with_delay = Lease { lock_delay: SECOND * 3, ..lease() };
    assert_eq!(expect_held(&mut record, &with_delay, at(10)), SECOND * 3);
    assert_eq!(apply(&mut record, Acquire(&first), at(10)), Acquired::Spent);
    assert_eq!(apply(&mut record, Renew(&first), at(10)), Renewed::Lost);
    expect_grant(&mut record, &with_delay, at(13));
}

#[test]
fn a_renewal_moves_the_expiry_only_forward() {
    let mut record = RecordData::default();
    let long = lease();
    expect_grant(&mut record, &long, at(0));
    let brief = Lease { ttl: SECOND, ..long.clone() };
    let left = |record: &mut RecordData, lease, seconds| match apply(record, Renew(lease), at(seconds)) {
        Renewed::Renewed { remaining } => remaining,
        Renewed::Lost => panic!("it is live"),
    };
    assert_eq!(left(&mut record, &brief, 2), SECOND * 8);
    // The shorter TTL was not stored, which would have shortened the lease.
    assert_eq!(left(&mut record, &brief, 3), SECOND * 7);
    assert_eq!(left(&mut record, &long, 5), TTL);
    assert_eq!(apply(&mut record, Renew(&lease()), at(5)), Renewed::Lost);
}

#[test]
fn a_clock_set_back_extends_a_lease_by_at_most_one_ttl() {
    let mut record = RecordData::default();
    let lease_of_one = lease();
    expect_grant(&mut record, &lease_of_one, at(100));
    assert_eq!(expect_held(&mut record, &lease(), at(20)), TTL);
    // The clamped expiry was stored in the record.
    assert_eq!(expect_held(&mut record, &lease(), at(25)), TTL / 2);
}

#[test]
fn a_minimum_hold_counts_from_the_grant_and_has_no_owner() {
    let mut record = RecordData::default();
    let held = lease();
    expect_grant(&mut record, &held, at(0));
    let (response, event) = step(&mut record, Release(&held, Some(SECOND * 5)), at(2)).unwrap();
    assert_eq!((response, event), (Released::Released, Some(WatchEvent::Freed("k".into()))));
    assert_eq!(record.state(at(2).now), RecordState::Kept { remaining: SECOND * 3 });
    let with_delay = Lease { lock_delay: TTL, ..lease() };
    assert_eq!(expect_held(&mut record, &with_delay, at(4)), SECOND);
    expect_grant(&mut record, &with_delay, at(5));
}

#[test]
fn no_lock_delay_applies_after_a_readers_minimum_hold() {
    let mut record = RecordData::default();
    let reader = Lease { mode: Mode::Shared, ..lease() };
    expect_grant(&mut record, &reader, at(0));
    let with_delay = Lease { lock_delay: TTL, ..lease() };
    assert_eq!(expect_held(&mut record, &with_delay, at(1)), SECOND * 19);
    apply(&mut record, Release(&reader, Some(SECOND * 5)), at(2));
    assert_eq!(expect_held(&mut record, &with_delay, at(4)), SECOND);
    expect_grant(&mut record, &with_delay, at(5));
}

#[test]
fn a_once_per_window_allows_one_grant() {
    let mut record = RecordData::default();
    let minutely = Lease { once_per: Some(SECOND * 60), ..lease() };
    expect_grant(&mut record, &minutely, at(0));
    apply(&mut record, Release(&minutely, None), at(1));
    let next = Lease { once_per: minutely.once_per, ..lease() };
    // 1_700_000_000 seconds after 1970 are 20 seconds into a minute.
    assert_eq!(expect_held(&mut record, &next, at(1)), SECOND * 39);
    assert!(!record.is_collectable(Duration::ZERO, at(39)) && record.is_collectable(Duration::ZERO, at(40)));
    expect_grant(&mut record, &next, at(40));
    apply(&mut record, Release(&next, None), at(40));

    // The clock was set back into the previous window.
    let again = || Lease { once_per: minutely.once_per, ..lease() };
    assert_eq!(expect_held(&mut record, &again(), at(39)), SECOND * 61);

    // A grant made while the clock was far ahead does not block the window.
    let mut ahead = RecordData::default();
    let first = again();
    expect_grant(&mut ahead, &first, at(3000));
    apply(&mut ahead, Release(&first, None), at(3000));
    expect_grant(&mut ahead, &again(), at(100));

    // A key that was never granted has an unused window, even if the clock starts at zero.
    let start = ClockReading { now: Moment::default(), wall: Duration::ZERO };
    expect_grant(&mut RecordData::default(), &minutely, start);
}

#[test]
fn a_window_offset_shifts_the_window_boundaries() {
    // The wall clock starts 20 seconds into a minute.
    let minutely = |offset| Lease { once_per: Some(SECOND * 60), window_offset: SECOND * offset, ..lease() };
    for (offset, next) in [(0, 40), (10, 50), (20, 60), (30, 10)] {
        let mut record = RecordData::default();
        let first = minutely(offset);
        expect_grant(&mut record, &first, at(0));
        apply(&mut record, Release(&first, None), at(1));
        let second = minutely(offset);
        assert_eq!(expect_held(&mut record, &second, at(1)), SECOND * (next - 1), "{offset}");
        let response = apply(&mut record, Acquire(&second), at(1));
        let used = TakenReason::WindowUsed(Some(Arc::default()));
        assert!(matches!(response, Acquired::Taken { reason, .. } if reason == used));
        expect_grant(&mut record, &second, at(next));
    }
}

#[test]
fn taking_over_an_expired_lease_reports_its_holder() {
    let mut record = RecordData::default();
    let lost = lease();
    expect_grant(&mut record, &lost, at(0));
    let next = lease();
    let response = apply(&mut record, Acquire(&next), at(10));
    assert!(matches!(response, Acquired::Granted { expired_holder: Some(_), .. }));
    apply(&mut record, Release(&next, None), at(11));
    let after = lease();
    let response = apply(&mut record, Acquire(&after), at(11));
    assert!(matches!(response, Acquired::Granted { expired_holder: None, .. }));
}

#[test]
fn tokens_increase_by_block_size_and_never_exceed_the_maximum() {
    let mut record = RecordData::default();
    let block = Lease { tokens: 5, ..lease() };
    let first = expect_grant(&mut record, &block, at(10));
    assert_eq!((first, record.token), (1_700_000_010_000_000, first + 4));
    apply(&mut record, Release(&block, None), at(10));
    // The wall clock went back.
    assert_eq!(expect_grant(&mut record, &lease(), at(0)), first + 5);
    let forced = apply(&mut record, ForceRelease(&"k".into(), FencingToken::new(first + 5)), at(0));
    assert_eq!((forced, record.token), (Forced::Released, first + 6));
    let too_high = Lease { token_floor: Some(MAX_TOKEN), tokens: 2, ..lease() };
    let before = record.clone();
    assert!(step(&mut record, Acquire(&too_high), at(0)).is_err() && record == before);
}

#[test]
fn a_released_key_is_granted_to_the_first_unexpired_waiter() {
    let mut record = RecordData::default();
    let held = lease();
    expect_grant(&mut record, &held, at(0));

    let [late, second, third] = [(); 3].map(|()| lease());
    let wait = |record: &mut RecordData, lease: &Lease, entry_ttl, seconds| {
        let waiting = Waiting::new(7, at(seconds).now, SECOND * entry_ttl);
        let (response, event) = step(record, AcquireOrEnqueue(lease, waiting), at(seconds)).unwrap();
        assert_eq!(event, (entry_ttl > 0).then(|| WatchEvent::Wanted("k".into(), 7)));
        matches!(response, Acquired::Taken { queued: true, .. })
    };
    assert!(wait(&mut record, &late, 1, 1) && wait(&mut record, &second, 9, 1));
    assert!(wait(&mut record, &third, 9, 1) && wait(&mut record, &second, 9, 2));
    let (_, event) = step(&mut record, Release(&held, None), at(3)).unwrap();
    let Some(WatchEvent::Granted(7, turn)) = event else { panic!("{event:?}") };
    assert_eq!((turn.owner, turn.asked, turn.others_wait), (second.owner, at(2).now, true));
    assert_eq!(apply(&mut record, Acquire(&held), at(3)), Acquired::Spent);
    // A waiter that leaves the queue is not granted the key.
    assert!(!wait(&mut record, &third, 0, 3));
    let (_, event) = step(&mut record, Release(&second, None), at(3)).unwrap();
    assert_eq!(event, Some(WatchEvent::Freed("k".into())));
}

#[test]
fn releasing_the_last_live_reader_notifies_waiters() {
    let reader = || Lease { mode: Mode::Shared, ..lease() };
    let mut record = RecordData::default();
    let crashed = reader();
    let last = reader();
    expect_grant(&mut record, &crashed, at(0));
    expect_grant(&mut record, &last, at(9));
    let (_, event) = step(&mut record.clone(), Release(&last, None), at(9)).unwrap();
    assert_eq!(event, None, "the other one still reads");
    let (_, event) = step(&mut record, Release(&last, None), at(11)).unwrap();
    assert_eq!(event, Some(WatchEvent::Freed("k".into())));
}

#[test]
fn an_unqueued_waiter_suspends_queue_grants() {
    let mut record = RecordData::default();
    let held = lease();
    let queued = lease();

    expect_grant(&mut record, &held, at(0));
    let waiting = Waiting::new(7, at(0).now, TTL);
    apply(&mut record, AcquireOrEnqueue(&queued, waiting), at(0));
    let window = Lease { once_per: Some(SECOND), ..lease() };
    let response = apply(&mut record, AcquireOrEnqueue(&window, waiting), at(1));
    assert!(matches!(response, Acquired::Taken { queued: false, .. }), "{response:?}");
    apply(&mut record, Release(&held, None), at(2));
    assert_eq!(record.state(at(2).now), RecordState::Free);
    expect_grant(&mut record, &window, at(2));
    // Once the unqueued waiter stops polling, queue grants resume.
    let (_, event) = step(&mut record, Release(&window, None), at(4)).unwrap();
    assert!(matches!(event, Some(WatchEvent::Granted(7, turn)) if turn.owner == queued.owner));
}

#[test]
fn acquire_many_clamps_expiries_after_the_clock_is_set_back() {
    let mut records = [RecordData::default(), RecordData::default()];
    expect_grant(&mut records[0], &lease(), at(3_600));
    let both = [lease(), lease()];
    let mut attempt = |seconds| acquire_many(&mut records, &both, at(seconds)).unwrap().0;
    assert!(matches!(attempt(0), Acquired::Taken { index: 0, remaining: TTL, .. }));
    assert!(matches!(attempt(10), Acquired::Granted { .. }));
}

#[test]
fn acquire_many_acquires_all_keys_or_none() {
    let mine = [lease(), lease()].map(|lease| Lease { owner: Owner::from_uuid(uuid::Uuid::nil()), ..lease });
    let mut records = [RecordData::default(), RecordData::default()];
    let other = lease();
    expect_grant(&mut records[1], &other, at(0));
    // An earlier attempt, whose response was lost, holds the first key.
    expect_grant(&mut records[0], &mine[0], at(0));
    let (response, events) = acquire_many(&mut records, &mine, at(1)).unwrap();
    assert!(matches!(response, Acquired::Taken { index: 1, .. }), "{response:?}");
    assert_eq!(events, [WatchEvent::Freed("k".into())]);
    assert_eq!(records[0].state(at(1).now), RecordState::Free);
    apply(&mut records[1], Release(&other, None), at(2));
    let next = [lease(), lease()];
    let (response, _) = acquire_many(&mut records, &next, at(2)).unwrap();
    assert!(matches!(response, Acquired::Granted { remaining: TTL, .. }), "{response:?}");
    let (responses, _) = release_many(&mut records, &next, None, at(3)).unwrap();
    assert_eq!(responses, Released::Released);
}

#[test]
fn an_expired_lease_reopens_its_window_only_between_provisional_owners() {
    for (first, second) in [(true, true), (true, false), (false, true)] {
        let job = |is_provisional: bool| {
            let owner = if is_provisional { Owner::random().into_provisional() } else { Owner::random() };
            Lease { owner, once_per: Some(SECOND * 3_600), ..lease() }
        };
        let mut record = RecordData::default();
        expect_grant(&mut record, &job(first), at(0));
        let response = apply(&mut record, Acquire(&job(second)), at(11));
        assert_eq!(matches!(response, Acquired::Granted { .. }), first && second, "{first}, {second}");
    }
}

#[test]
fn a_record_is_one_off_only_if_its_grant_would_end_within_the_hour() {
    for (ttl, lock_delay, is_one_off) in [
        (SECOND * 3600, Duration::ZERO, true),
        (SECOND * 3601, Duration::ZERO, false),
        (SECOND * 3000, SECOND * 600, true),
        (SECOND * 3000, SECOND * 601, false),
        (TTL, Duration::MAX, false),
    ] {
        let mut record = RecordData::default();
        let lease = Lease { ttl, lock_delay, record_use: RecordUse::OneOff, ..lease() };
        expect_grant(&mut record, &lease, at(0));

        assert_eq!(apply(&mut record, Release(&lease, None), at(1)), Released::Released);
        assert_eq!(record.is_one_off(at(2).wall), is_one_off, "{ttl:?} and {lock_delay:?}");
    }
}
