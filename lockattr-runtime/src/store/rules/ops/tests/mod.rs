//! Tests each rule on a single record, with a manual clock.

mod groups;
mod requests;

use super::*;
use crate::lease::{AcquiredMany, Owner, RecordState};
use crate::time::Moment;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

/// The clocks `seconds` after a base time large enough that no subtraction saturates. The wall clock is far ahead of
/// the monotonic clock.
fn at(seconds: u32) -> Reading {
    let now = Moment::from_nanos(1_000_000_000_000) + SECOND * seconds;
    Reading { now, wall: SECOND * (1_700_000_000 + seconds) }
}

fn lease() -> Lease {
    Lease::new("k", Owner::random(), TTL)
}

fn ask<R: Request>(record: &mut Entry, request: R, at: Reading) -> R::Answer {
    step(record, request, at).unwrap().0
}

#[track_caller]
fn take(record: &mut Entry, lease: &Lease, at: Reading) -> u64 {
    match ask(record, Acquire(lease), at) {
        Acquired::Granted { token, remaining } => {
            assert_eq!(remaining, lease.ttl);
            token.get()
        }
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn is_taken_for(record: &mut Entry, lease: &Lease, at: Reading) -> Duration {
    match ask(record, Acquire(lease), at) {
        Acquired::Taken { remaining, .. } => remaining,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_owner_has_one_lease_and_then_no_other() {
    let (mut record, one, two) = (Entry::default(), lease(), lease());
    let token = take(&mut record, &one, at(0));
    let again = ask(&mut record, Acquire(&one), at(4));
    assert_eq!(again, Acquired::Granted { token: FencingToken::new(token), remaining: SECOND * 6 });
    assert_eq!(is_taken_for(&mut record, &two, at(4)), SECOND * 6);
    assert_eq!(ask(&mut record, Release(&one, None), at(5)), Released::Released);
    assert_eq!(ask(&mut record, Release(&one, None), at(5)), Released::AlreadyReleased);
    assert_eq!(ask(&mut record, Release(&two, None), at(5)), Released::NotHeld);
    assert_eq!(ask(&mut record, Acquire(&one), at(5)), Acquired::Spent);
    assert!(take(&mut record, &two, at(5)) > token);
    assert_eq!(ask(&mut record, Acquire(&one), at(6)), Acquired::Spent);
    assert_eq!(ask(&mut record, Release(&one, None), at(6)), Released::NotHeld);
}

#[test]
fn an_expired_lease_keeps_others_out_for_their_lock_delay() {
    let (mut record, first) = (Entry::default(), lease());
    take(&mut record, &first, at(0));
    let with_delay = Lease { lock_delay: SECOND * 3, ..lease() };
    assert_eq!(is_taken_for(&mut record, &with_delay, at(10)), SECOND * 3);
    assert_eq!(ask(&mut record, Acquire(&first), at(10)), Acquired::Spent);
    assert_eq!(ask(&mut record, Renew(&first), at(10)), Renewed::Lost);
    take(&mut record, &with_delay, at(13));
}

#[test]
fn a_renewal_moves_the_expiry_only_forward() {
    let (mut record, long) = (Entry::default(), lease());
    take(&mut record, &long, at(0));
    let brief = Lease { ttl: SECOND, ..long.clone() };
    let left = |record: &mut Entry, lease, seconds| match ask(record, Renew(lease), at(seconds)) {
        Renewed::Renewed { remaining } => remaining,
        Renewed::Lost => panic!("it is live"),
    };
    assert_eq!(left(&mut record, &brief, 2), SECOND * 8);
    // The shorter TTL was not stored, which would have shortened the lease.
    assert_eq!(left(&mut record, &brief, 3), SECOND * 7);
    assert_eq!(left(&mut record, &long, 5), TTL);
    assert_eq!(ask(&mut record, Renew(&lease()), at(5)), Renewed::Lost);
}

#[test]
fn a_clock_that_goes_back_prolongs_a_lease_by_one_ttl_at_most() {
    let (mut record, lease_of_one) = (Entry::default(), lease());
    take(&mut record, &lease_of_one, at(100));
    assert_eq!(is_taken_for(&mut record, &lease(), at(20)), TTL);
    // The clamped expiry was stored in the record.
    assert_eq!(is_taken_for(&mut record, &lease(), at(25)), TTL / 2);
}

#[test]
fn a_minimum_hold_counts_from_the_grant_and_has_no_owner() {
    let (mut record, held) = (Entry::default(), lease());
    take(&mut record, &held, at(0));
    let (response, event) = step(&mut record, Release(&held, Some(SECOND * 5)), at(2)).unwrap();
    assert_eq!((response, event), (Released::Released, Some(News::Freed("k".into()))));
    assert_eq!(record.state(at(2).now), RecordState::Kept { remaining: SECOND * 3 });
    let with_delay = Lease { lock_delay: TTL, ..lease() };
    assert_eq!(is_taken_for(&mut record, &with_delay, at(4)), SECOND);
    take(&mut record, &with_delay, at(5));
}

#[test]
fn a_minimum_hold_of_readers_needs_no_lock_delay_either() {
    let (mut record, reader) = (Entry::default(), Lease { mode: Mode::Shared, ..lease() });
    take(&mut record, &reader, at(0));
    let with_delay = Lease { lock_delay: TTL, ..lease() };
    assert_eq!(is_taken_for(&mut record, &with_delay, at(1)), SECOND * 19);
    ask(&mut record, Release(&reader, Some(SECOND * 5)), at(2));
    assert_eq!(is_taken_for(&mut record, &with_delay, at(4)), SECOND);
    take(&mut record, &with_delay, at(5));
}

#[test]
fn a_window_is_used_up_by_its_first_grant() {
    let (mut record, minutely) = (Entry::default(), Lease { once_per: Some(SECOND * 60), ..lease() });
    take(&mut record, &minutely, at(0));
    ask(&mut record, Release(&minutely, None), at(1));
    let next = Lease { once_per: minutely.once_per, ..lease() };
    // 1_700_000_000 seconds after 1970 are 20 seconds into a minute.
    assert_eq!(is_taken_for(&mut record, &next, at(1)), SECOND * 39);
    assert!(!record.is_idle(Duration::ZERO, at(39)) && record.is_idle(Duration::ZERO, at(40)));
    take(&mut record, &next, at(40));
    ask(&mut record, Release(&next, None), at(40));
    // The clock was set back into the previous window.
    let again = || Lease { once_per: minutely.once_per, ..lease() };
    assert_eq!(is_taken_for(&mut record, &again(), at(39)), SECOND * 61);
    // A grant made while the clock was far ahead does not block the window.
    let (mut ahead, first) = (Entry::default(), again());
    take(&mut ahead, &first, at(3000));
    ask(&mut ahead, Release(&first, None), at(3000));
    take(&mut ahead, &again(), at(100));
    // A key that was never granted has an unused window, even if the clock starts at zero.
    let start = Reading { now: Moment::default(), wall: Duration::ZERO };
    take(&mut Entry::default(), &minutely, start);
}

#[test]
fn an_offset_begins_the_windows_later() {
    // The wall clock starts 20 seconds into a minute.
    let minutely = |offset| Lease { once_per: Some(SECOND * 60), window_offset: SECOND * offset, ..lease() };
    for (offset, next) in [(0, 40), (10, 50), (20, 60), (30, 10)] {
        let (mut record, first) = (Entry::default(), minutely(offset));
        take(&mut record, &first, at(0));
        ask(&mut record, Release(&first, None), at(1));
        let second = minutely(offset);
        assert_eq!(is_taken_for(&mut record, &second, at(1)), SECOND * (next - 1), "{offset}");
        assert_eq!(second.take_remark(), Some(Remark::WindowUsed(Some(Arc::default()))));
        take(&mut record, &second, at(next));
    }
}

#[test]
fn the_next_holder_of_an_expired_lease_learns_whose_it_was() {
    let (mut record, lost) = (Entry::default(), lease());
    take(&mut record, &lost, at(0));
    let next = lease();
    take(&mut record, &next, at(10));
    assert_eq!(next.take_remark(), Some(Remark::TakenOver(Arc::default())));
    ask(&mut record, Release(&next, None), at(11));
    let after = lease();
    take(&mut record, &after, at(11));
    assert_eq!(after.take_remark(), None);
}

#[test]
fn tokens_grow_by_blocks_and_stay_exact() {
    let (mut record, block) = (Entry::default(), Lease { tokens: 5, ..lease() });
    let first = take(&mut record, &block, at(10));
    assert_eq!((first, record.token), (1_700_000_010_000_000, first + 4));
    ask(&mut record, Release(&block, None), at(10));
    // The wall clock went back.
    assert_eq!(take(&mut record, &lease(), at(0)), first + 5);
    let forced = ask(&mut record, Force(&"k".into(), FencingToken::new(first + 5)), at(0));
    assert_eq!((forced, record.token), (Forced::Released, first + 6));
    let too_high = Lease { token_floor: Some(LARGEST_TOKEN), tokens: 2, ..lease() };
    let before = record.clone();
    assert!(step(&mut record, Acquire(&too_high), at(0)).is_err() && record == before);
}

#[test]
fn a_released_key_goes_to_the_first_that_still_waits() {
    let (mut record, held) = (Entry::default(), lease());
    take(&mut record, &held, at(0));
    let [late, second, third] = [(); 3].map(|()| lease());
    let wait = |record: &mut Entry, lease: &Lease, entry_ttl, seconds| {
        let waiting = Waiting::new(7, at(seconds).now, SECOND * entry_ttl);
        let (response, event) = step(record, Join(lease, waiting), at(seconds)).unwrap();
        assert_eq!(event, (entry_ttl > 0).then(|| News::Wanted("k".into(), 7)));
        matches!(response, Acquired::Taken { queued: true, .. })
    };
    assert!(wait(&mut record, &late, 1, 1) && wait(&mut record, &second, 9, 1));
    assert!(wait(&mut record, &third, 9, 1) && wait(&mut record, &second, 9, 2));
    let (_, event) = step(&mut record, Release(&held, None), at(3)).unwrap();
    let Some(News::Granted(7, turn)) = event else { panic!("{event:?}") };
    assert_eq!((turn.owner, turn.asked, turn.others_wait), (second.owner, at(2).now, true));
    assert_eq!(ask(&mut record, Acquire(&held), at(3)), Acquired::Spent);
    // A waiter that leaves the queue is not granted the key.
    assert!(!wait(&mut record, &third, 0, 3));
    let (_, event) = step(&mut record, Release(&second, None), at(3)).unwrap();
    assert_eq!(event, Some(News::Freed("k".into())));
}

#[test]
fn the_last_reader_that_lives_tells_the_next_waiter() {
    let reader = || Lease { mode: Mode::Shared, ..lease() };
    let (mut record, crashed, last) = (Entry::default(), reader(), reader());
    take(&mut record, &crashed, at(0));
    take(&mut record, &last, at(9));
    let (_, event) = step(&mut record.clone(), Release(&last, None), at(9)).unwrap();
    assert_eq!(event, None, "the other one still reads");
    let (_, event) = step(&mut record, Release(&last, None), at(11)).unwrap();
    assert_eq!(event, Some(News::Freed("k".into())));
}

#[test]
fn a_waiter_without_a_place_finds_the_key_free() {
    let (mut record, held, queued) = (Entry::default(), lease(), lease());
    take(&mut record, &held, at(0));
    let waiting = Waiting::new(7, at(0).now, TTL);
    ask(&mut record, Join(&queued, waiting), at(0));
    let window = Lease { once_per: Some(SECOND), ..lease() };
    let response = ask(&mut record, Join(&window, waiting), at(1));
    assert!(matches!(response, Acquired::Taken { queued: false, .. }), "{response:?}");
    ask(&mut record, Release(&held, None), at(2));
    assert_eq!(record.state(at(2).now), RecordState::Free);
    take(&mut record, &window, at(2));
    // Once the unqueued waiter stops polling, queue grants resume.
    let (_, event) = step(&mut record, Release(&window, None), at(4)).unwrap();
    assert!(matches!(event, Some(News::Granted(7, turn)) if turn.owner == queued.owner));
}

#[test]
fn a_clock_that_goes_back_prolongs_none_of_several_leases_by_more_than_one_ttl() {
    let mut records = [Entry::default(), Entry::default()];
    take(&mut records[0], &lease(), at(3_600));
    let both = [lease(), lease()];
    let mut attempt = |seconds| acquire_many(&mut records, &both, at(seconds)).unwrap().0;
    assert!(matches!(attempt(0), AcquiredMany::Taken { index: 0, remaining: TTL, .. }));
    assert!(matches!(attempt(10), AcquiredMany::Granted { .. }));
}

#[test]
fn several_keys_are_taken_together_or_not_at_all() {
    let mine = [lease(), lease()].map(|lease| Lease { owner: Owner::from_uuid(uuid::Uuid::nil()), ..lease });
    let mut records = [Entry::default(), Entry::default()];
    let other = lease();
    take(&mut records[1], &other, at(0));
    // An earlier attempt, whose response was lost, holds the first key.
    take(&mut records[0], &mine[0], at(0));
    let (response, events) = acquire_many(&mut records, &mine, at(1)).unwrap();
    assert!(matches!(response, AcquiredMany::Taken { index: 1, .. }), "{response:?}");
    assert_eq!(events, [News::Freed("k".into())]);
    assert_eq!(records[0].state(at(1).now), RecordState::Free);
    ask(&mut records[1], Release(&other, None), at(2));
    let next = [lease(), lease()];
    let (response, _) = acquire_many(&mut records, &next, at(2)).unwrap();
    assert!(matches!(response, AcquiredMany::Granted { remaining: TTL, .. }), "{response:?}");
    let (responses, _) = release_many(&mut records, &next, None, at(3)).unwrap();
    assert_eq!(responses, [Released::Released; 2]);
}

#[test]
fn an_expired_lease_reopens_its_window_only_between_provisional_owners() {
    for (first, second) in [(true, true), (true, false), (false, true)] {
        let job = |is_provisional: bool| {
            let owner = if is_provisional { Owner::random().into_provisional() } else { Owner::random() };
            Lease { owner, once_per: Some(SECOND * 3_600), ..lease() }
        };
        let mut record = Entry::default();
        take(&mut record, &job(first), at(0));
        let response = ask(&mut record, Acquire(&job(second)), at(11));
        assert_eq!(matches!(response, Acquired::Granted { .. }), first && second, "{first}, {second}");
    }
}
