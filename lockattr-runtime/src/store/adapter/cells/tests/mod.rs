//! Tests of `CellStore` with processes whose clocks are unrelated.

mod bytes;
mod fresh_clients;
mod shelf;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use self::shelf::Shelf;
use super::CellStore;
use crate::lease::{Acquired, Lease, Mode, Owner, RecordState, Released, Renewed};
use crate::store::Store;
use crate::store::rules::clock::Clock;
use crate::time::Moment;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

/// The simulated true time, in seconds.
#[derive(Clone, Debug, Default)]
struct Time(Arc<AtomicU64>);

impl Time {
    fn pass(&self, seconds: u64) {
        self.0.fetch_add(seconds, Ordering::Relaxed);
    }

    /// A process on a machine that booted `booted` seconds ago, and whose wall clock is `wall` seconds ahead.
    fn process(&self, cells: &Shelf, booted: u64, wall: u64) -> CellStore<Shelf> {
        let time = Arc::clone(&self.0);
        let read = move || {
            let passed = time.load(Ordering::Relaxed);
            (
                Moment::default() + Duration::from_secs(booted + passed),
                Duration::from_secs(1_700_000_000 + wall + passed),
            )
        };
        CellStore::with_clock(cells.clone(), Clock::Custom(Arc::new(read)))
    }
}

fn lease() -> Lease {
    Lease::new("k", Owner::random(), TTL)
}

async fn take(store: &CellStore<Shelf>, lease: &Lease) -> u64 {
    match store.acquire(lease).await.expect("the store answers") {
        Acquired::Granted { token, .. } => token.get(),
        other => panic!("{other:?}"),
    }
}

async fn remaining(store: &CellStore<Shelf>, lease: &Lease) -> Duration {
    match store.acquire(lease).await.expect("the store answers") {
        Acquired::Taken { remaining, .. } => remaining,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_free_key_takes_few_requests() {
    let (time, cells) = (Time::default(), Shelf::default());
    let (one, other) = (time.process(&cells, 5, 0), time.process(&cells, 9_000, 3));
    let cycle = async |store: &CellStore<Shelf>| {
        let (lease, before) = (lease(), cells.requests());
        take(store, &lease).await;
        assert_eq!(store.release(&lease, None).await.unwrap(), Released::Released);
        cells.requests() - before
    };
    // The first cycle reads the record. After that each operation takes one request, unless another process intervenes.
    assert_eq!((cycle(&one).await, cycle(&one).await), (3, 2));
    assert_eq!(cycle(&other).await, 3);
    // After one conflict it reads the record first, until it finds its own write there again.
    assert_eq!((cycle(&one).await, cycle(&one).await, cycle(&one).await), (4, 3, 2));
    let held = lease();
    take(&one, &held).await;
    time.pass(1);
    let before = cells.requests();
    assert_eq!(one.renew(&held).await.unwrap(), Renewed::Renewed { remaining: TTL });
    assert_eq!(cells.requests() - before, 1);
}

#[tokio::test]
async fn a_dead_holder_is_waited_for_by_the_waiters_own_clock() {
    let (time, cells) = (Time::default(), Shelf::default());
    let (dead, waiter) = (time.process(&cells, 7_000_000, 0), time.process(&cells, 0, 400));
    take(&dead, &lease()).await;
    time.pass(60);
    // The waiter has not seen the record before, so the whole TTL remains.
    assert_eq!(remaining(&waiter, &lease()).await, TTL);
    time.pass(9);
    assert_eq!(remaining(&waiter, &lease()).await, SECOND);
    let with_delay = Lease { lock_delay: SECOND * 5, ..lease() };
    time.pass(1);
    assert_eq!(remaining(&waiter, &with_delay).await, SECOND * 5);
    take(&waiter, &lease()).await;
}

#[tokio::test]
async fn a_renewal_starts_the_waiters_clocks_anew() {
    let (time, cells) = (Time::default(), Shelf::default());
    let (holder, waiter) = (time.process(&cells, 100, 0), time.process(&cells, 5, 0));
    let held = lease();
    take(&holder, &held).await;
    for _ in 0..5 {
        assert!(remaining(&waiter, &lease()).await > SECOND * 5);
        time.pass(4);
        assert_eq!(holder.renew(&held).await.unwrap(), Renewed::Renewed { remaining: TTL });
    }
    // The holder's own clock shows that the renewal is too late, even if no other process has read the record.
    time.pass(10);
    assert_eq!(holder.renew(&held).await.unwrap(), Renewed::Lost);
}

#[tokio::test]
async fn an_owner_is_told_a_time_only_if_others_wait_that_long() {
    let (time, cells) = (Time::default(), Shelf::default());
    let (waiter, held) = (time.process(&cells, 5, 0), lease());
    take(&time.process(&cells, 100, 0), &held).await;
    remaining(&waiter, &lease()).await;
    time.pass(8);
    // A handle that has not seen the grant cannot know how old it is.
    let again = time.process(&cells, 100, 0);
    let Acquired::Granted { remaining: reported, .. } = again.acquire(&held).await.unwrap() else {
        panic!("it is held")
    };
    assert!(remaining(&waiter, &lease()).await >= reported, "{reported:?}");
    time.pass(9);
    remaining(&waiter, &lease()).await;
}

#[tokio::test]
async fn an_age_that_is_too_short_prolongs_no_lease_for_its_owner() {
    let (time, cells) = (Time::default(), Shelf::default());
    let (waiter, held) = (time.process(&cells, 5, 0), lease());
    take(&time.process(&cells, 100, 0), &held).await;
    cells.say_age(Duration::ZERO);
    remaining(&waiter, &lease()).await;
    time.pass(8);
    cells.say_age(SECOND * 7);
    let again = time.process(&cells, 100, 0);
    let Acquired::Granted { remaining: reported, .. } = again.acquire(&held).await.unwrap() else {
        panic!("it is held")
    };
    cells.say_age(Duration::ZERO);
    assert!(remaining(&waiter, &lease()).await >= reported, "{reported:?}");
}

#[tokio::test]
async fn a_request_that_is_late_comes_to_nothing_after_the_release() {
    let (time, cells) = (Time::default(), Shelf::default());
    for was_used in [false, true] {
        let (store, late) = (time.process(&cells, 5, 0), lease());
        cells.delay_next();
        assert!(store.acquire(&late).await.is_err_and(|error| error.is_unknown()), "{was_used}");
        assert_eq!(store.release(&late, None).await.unwrap(), Released::NotHeld);
        assert!(!cells.deliver(), "the late request has taken the key");
        let next = lease();
        take(&store, &next).await;
        store.release(&next, None).await.unwrap();
    }
    // A retry finds a grant whose response was lost, and times it from the original request.
    let (store, lost) = (time.process(&cells, 5, 0), lease());
    cells.delay_next();
    store.acquire(&lost).await.unwrap_err();
    assert!(cells.deliver());
    time.pass(4);
    let again = store.acquire(&lost).await.unwrap();
    assert!(matches!(again, Acquired::Granted { remaining, .. } if remaining == SECOND * 6), "{again:?}");
}

#[tokio::test]
async fn a_store_with_marks_or_a_clock_frees_a_dead_holders_key_for_everybody() {
    for has_clock in [false, true] {
        let (time, cells) = (Time::default(), Shelf::default());
        take(&time.process(&cells, 100, 0), &lease()).await;
        assert!(cells.mark().is_some_and(|mark| mark == TTL));
        let fresh = || time.process(&cells, 5, 0);
        if has_clock {
            cells.say_age(SECOND * 4);
        } else {
            cells.say_marked(true);
        }
        assert_eq!(remaining(&fresh(), &lease()).await, if has_clock { SECOND * 6 } else { TTL });
        if has_clock {
            cells.say_age(TTL);
        } else {
            cells.say_marked(false);
        }
        let store = fresh();
        assert_eq!(store.inspect("k").await.unwrap().unwrap().state, RecordState::Free);
        let with_delay = Lease { lock_delay: SECOND * 5, ..lease() };
        assert_eq!(remaining(&store, &with_delay).await, SECOND * 5);
        time.pass(5);
        take(&store, &with_delay).await;
    }
}

/// A process that has never seen the key can rely only on the wall clock.
#[tokio::test]
async fn a_minimum_hold_ends_for_everybody() {
    let permits = Mode::Permits(NonZeroU32::new(2).unwrap());
    for mode in [Mode::Exclusive, Mode::Shared, permits] {
        let (time, cells) = (Time::default(), Shelf::default());
        let (store, held) = (time.process(&cells, 100, 0), Lease { mode, ..lease() });
        take(&store, &held).await;
        assert_eq!(store.release(&held, Some(SECOND * 60)).await.unwrap(), Released::Released);
        time.pass(59);
        remaining(&time.process(&cells, 5, 0), &lease()).await;
        time.pass(1);
        take(&time.process(&cells, 5, 0), &lease()).await;
    }
    // Another member of the group may still consider its lease valid.
    let (time, cells) = (Time::default(), Shelf::default());
    let store = time.process(&cells, 100, 0);
    let permit = || Lease { mode: permits, ..lease() };
    let (left, held) = (permit(), permit());
    take(&store, &left).await;
    take(&store, &held).await;
    assert_eq!(store.release(&left, Some(SECOND * 60)).await.unwrap(), Released::Released);
    // This machine's wall clock is 100 seconds ahead.
    let is_whole_ttl = |left: Duration| left.abs_diff(TTL) < Duration::from_micros(1);
    assert!(is_whole_ttl(remaining(&time.process(&cells, 5, 100), &lease()).await));
    // The marker now covers only the remaining holder.
    assert!(cells.mark().is_some_and(is_whole_ttl));
    time.pass(9);
    assert_eq!(store.renew(&held).await.unwrap(), Renewed::Renewed { remaining: TTL });
    time.pass(100);
    let before = cells.get("k");
    assert!(is_whole_ttl(remaining(&time.process(&cells, 5, 0), &lease()).await));
    assert_eq!(cells.get("k"), before);
    take(&time.process(&cells, 5, 0), &permit()).await;
}

#[tokio::test]
async fn a_window_has_one_grant_though_the_clocks_differ() {
    let (time, cells) = (Time::default(), Shelf::default());
    let minutely = || Lease { once_per: Some(SECOND * 60), ..lease() };
    // 1,700,000,000 seconds after 1970 are 20 seconds into a minute.
    let (ahead, behind) = (time.process(&cells, 5, 41), time.process(&cells, 5, 0));
    for store in [&behind, &ahead] {
        let one = minutely();
        take(store, &one).await;
        store.release(&one, None).await.unwrap();
    }
    // Both the current minute and the next already had a grant.
    assert!(!remaining(&behind, &minutely()).await.is_zero());
    time.pass(40);
    assert!(!remaining(&behind, &minutely()).await.is_zero());
    time.pass(60);
    take(&behind, &minutely()).await;
}

#[tokio::test]
async fn what_nobody_uses_is_collected() {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let (time, cells) = (Time::default(), Shelf::default());
    take(&time.process(&cells, 100, 0), &lease()).await;
    let collector = time.process(&cells, 5, 0);
    time.pass(2 * 24 * 60 * 60);
    // It may be held: this process sees it for the first time.
    assert_eq!(collector.collect(DAY, 10).await.unwrap(), 0);
    time.pass(11);
    assert_eq!(collector.collect(DAY, 10).await.unwrap(), 1);
    assert_eq!(collector.inspect("k").await.unwrap(), None);
    cells.put("foreign", b"something else");
    assert_eq!(collector.collect(Duration::ZERO, 10).await.unwrap(), 0);
}

#[tokio::test]
async fn what_cannot_be_read_hides_no_other_key() {
    let (time, cells) = (Time::default(), Shelf::default());
    let store = time.process(&cells, 100, 0);
    cells.put("foreign", b"something else");
    take(&store, &lease()).await;
    let listed = store.list("", None, 10).await.unwrap();
    assert!(matches!(&listed[..], [record] if &*record.key == "k"), "{listed:?}");
    assert!(store.inspect("foreign").await.is_err());
}
