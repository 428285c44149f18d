//! Tests of `CellStore` with processes whose clocks are unrelated.

mod bytes;
mod cancellation;
mod mock_cells;
mod queues;
mod recovery;
#[cfg(feature = "_searches")]
mod simulation;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use self::mock_cells::MockCells;
use super::CellStore;
use crate::lease::{Acquired, Lease, Mode, Owner, RecordState, Released, Renewed};
use crate::store::rules::clock::Clock;
use crate::store::{ListRequest, Store, StoreExt as _};
use crate::time::Moment;

const SECOND: Duration = Duration::from_secs(1);
const TTL: Duration = Duration::from_secs(10);

/// The simulated true time, in seconds.
#[derive(Clone, Debug, Default)]
struct SimulatedTime(Arc<AtomicU64>);

impl SimulatedTime {
    fn advance(&self, seconds: u64) {
        self.0.fetch_add(seconds, Ordering::Relaxed);
    }

    /// A process on a machine that booted `booted` seconds ago, and whose wall clock is `wall` seconds ahead.
    fn process(&self, cells: &MockCells, booted: u64, wall: u64) -> CellStore<MockCells> {
        let time = Arc::clone(&self.0);
        let read = move || {
            let passed = time.load(Ordering::Relaxed);
            (
                Moment::default() + Duration::from_secs(booted + passed),
                Duration::from_secs(1_700_000_000 + wall + passed),
            )
        };
        CellStore::from_parts(
            cells.clone(),
            Clock::Custom(Arc::new(read)),
            None,
            Arc::new(crate::rt::env::SystemEnv::new()),
        )
    }
}

fn lease() -> Lease {
    Lease::new("k", Owner::random(), TTL)
}

async fn expect_grant(store: &CellStore<MockCells>, lease: &Lease) -> u64 {
    match store.acquire_one(lease).await.expect("the store answers") {
        Acquired::Granted { token, .. } => token.get(),
        other => panic!("{other:?}"),
    }
}

async fn expect_held(store: &CellStore<MockCells>, lease: &Lease) -> Duration {
    match store.acquire_one(lease).await.expect("the store answers") {
        Acquired::Taken { remaining, .. } => remaining,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_cached_record_saves_the_read() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let (one, other) = (time.process(&cells, 5, 0), time.process(&cells, 9_000, 3));
    let cycle = async |store: &CellStore<MockCells>| {
        let (lease, before) = (lease(), cells.requests());
        expect_grant(store, &lease).await;
        assert_eq!(store.release_one(&lease, None).await.unwrap(), Released::Released);
        cells.requests() - before
    };
    // The first cycle reads the record. After that each operation takes one request, unless another process intervenes.
    assert_eq!((cycle(&one).await, cycle(&one).await), (3, 2));
    assert_eq!(cycle(&other).await, 3);
    // After one conflict it reads the record first, until it finds its own write there again.
    assert_eq!((cycle(&one).await, cycle(&one).await, cycle(&one).await), (4, 3, 2));
    let held = lease();
    expect_grant(&one, &held).await;
    time.advance(1);
    let before = cells.requests();
    assert_eq!(one.renew(&held).await.unwrap(), Renewed::Renewed { remaining: TTL });
    assert_eq!(cells.requests() - before, 1);
}

#[tokio::test]
async fn a_crashed_holders_lease_expires_by_the_waiters_clock() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let (dead, waiter) = (time.process(&cells, 7_000_000, 0), time.process(&cells, 0, 400));
    expect_grant(&dead, &lease()).await;
    time.advance(60);
    // The waiter has not seen the record before, so the whole TTL remains.
    assert_eq!(expect_held(&waiter, &lease()).await, TTL);
    time.advance(9);
    assert_eq!(expect_held(&waiter, &lease()).await, SECOND);
    let with_delay = Lease { lock_delay: SECOND * 5, ..lease() };
    time.advance(1);
    assert_eq!(expect_held(&waiter, &with_delay).await, SECOND * 5);
    expect_grant(&waiter, &lease()).await;
}

#[tokio::test]
async fn a_renewal_restarts_the_waiters_countdown() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let (holder, waiter) = (time.process(&cells, 100, 0), time.process(&cells, 5, 0));
    let held = lease();
    expect_grant(&holder, &held).await;
    for _ in 0..5 {
        assert!(expect_held(&waiter, &lease()).await > SECOND * 5);
        time.advance(4);
        assert_eq!(holder.renew(&held).await.unwrap(), Renewed::Renewed { remaining: TTL });
    }
    // The holder's own clock shows that the renewal is too late, even if no other process has read the record.
    time.advance(10);
    assert_eq!(holder.renew(&held).await.unwrap(), Renewed::Lost);
}

#[tokio::test]
async fn an_owners_remaining_time_never_exceeds_what_waiters_see() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let (waiter, held) = (time.process(&cells, 5, 0), lease());
    expect_grant(&time.process(&cells, 100, 0), &held).await;
    expect_held(&waiter, &lease()).await;
    time.advance(8);
    // A handle that has not seen the grant cannot know how old it is.
    let again = time.process(&cells, 100, 0);
    let Acquired::Granted { remaining: reported, .. } = again.acquire_one(&held).await.unwrap() else {
        panic!("it is held")
    };
    assert!(expect_held(&waiter, &lease()).await >= reported, "{reported:?}");
    time.advance(9);
    expect_held(&waiter, &lease()).await;
}

#[tokio::test]
async fn an_underestimated_age_does_not_overstate_the_owners_remaining_time() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let (waiter, held) = (time.process(&cells, 5, 0), lease());
    expect_grant(&time.process(&cells, 100, 0), &held).await;
    cells.set_age(Duration::ZERO);
    expect_held(&waiter, &lease()).await;
    time.advance(8);
    cells.set_age(SECOND * 7);
    let again = time.process(&cells, 100, 0);
    let Acquired::Granted { remaining: reported, .. } = again.acquire_one(&held).await.unwrap() else {
        panic!("it is held")
    };
    cells.set_age(Duration::ZERO);
    assert!(expect_held(&waiter, &lease()).await >= reported, "{reported:?}");
}

#[tokio::test]
async fn a_delayed_acquire_has_no_effect_after_the_release() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    for was_used in [false, true] {
        let (store, late) = (time.process(&cells, 5, 0), lease());
        cells.delay_next();
        assert!(store.acquire_one(&late).await.is_err_and(|error| error.is_unknown()), "{was_used}");
        assert_eq!(store.release_one(&late, None).await.unwrap(), Released::NotHeld);
        assert!(!cells.deliver(), "the late request has taken the key");
        let next = lease();
        expect_grant(&store, &next).await;
        store.release_one(&next, None).await.unwrap();
    }
    // A retry finds a grant whose response was lost, and times it from the original request.
    let (store, lost) = (time.process(&cells, 5, 0), lease());
    cells.delay_next();
    store.acquire_one(&lost).await.unwrap_err();
    assert!(cells.deliver());
    time.advance(4);
    let again = store.acquire_one(&lost).await.unwrap();
    assert!(matches!(again, Acquired::Granted { remaining, .. } if remaining == SECOND * 6), "{again:?}");
}

#[tokio::test]
async fn markers_or_ages_let_a_new_process_see_that_a_lease_expired() {
    for has_clock in [false, true] {
        let (time, cells) = (SimulatedTime::default(), MockCells::default());
        expect_grant(&time.process(&cells, 100, 0), &lease()).await;
        assert!(cells.last_marker_ttl().is_some_and(|mark| mark == TTL));
        let fresh = || time.process(&cells, 5, 0);
        if has_clock {
            cells.set_age(SECOND * 4);
        } else {
            cells.set_marked(true);
        }
        assert_eq!(expect_held(&fresh(), &lease()).await, if has_clock { SECOND * 6 } else { TTL });
        if has_clock {
            cells.set_age(TTL);
        } else {
            cells.set_marked(false);
        }
        let store = fresh();
        assert_eq!(store.inspect("k").await.unwrap().unwrap().state, RecordState::Free);
        let with_delay = Lease { lock_delay: SECOND * 5, ..lease() };
        assert_eq!(expect_held(&store, &with_delay).await, SECOND * 5);
        time.advance(5);
        expect_grant(&store, &with_delay).await;
    }
}

#[tokio::test]
async fn a_release_with_a_minimum_hold_takes_one_request() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let (store, held) = (time.process(&cells, 5, 0), lease());
    expect_grant(&store, &held).await;
    let before = cells.requests();
    assert_eq!(store.release_one(&held, Some(SECOND * 60)).await.unwrap(), Released::Released);
    assert_eq!(cells.requests() - before, 1);
    assert_eq!(expect_held(&store, &lease()).await, SECOND * 60);
}

/// A process that has never seen the key can rely only on the wall clock.
#[tokio::test]
async fn a_minimum_hold_ends_by_the_wall_clock_for_new_processes() {
    let permits = Mode::Permits(NonZeroU32::new(2).unwrap());
    for mode in [Mode::Exclusive, Mode::Shared, permits] {
        let (time, cells) = (SimulatedTime::default(), MockCells::default());
        let (store, held) = (time.process(&cells, 100, 0), Lease { mode, ..lease() });
        expect_grant(&store, &held).await;
        assert_eq!(store.release_one(&held, Some(SECOND * 60)).await.unwrap(), Released::Released);
        time.advance(59);
        expect_held(&time.process(&cells, 5, 0), &lease()).await;
        time.advance(1);
        expect_grant(&time.process(&cells, 5, 0), &lease()).await;
    }
    // Another member of the group may still consider its lease valid.
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let store = time.process(&cells, 100, 0);
    let permit = || Lease { mode: permits, ..lease() };
    let (left, held) = (permit(), permit());
    expect_grant(&store, &left).await;
    expect_grant(&store, &held).await;
    assert_eq!(store.release_one(&left, Some(SECOND * 60)).await.unwrap(), Released::Released);
    // This machine's wall clock is 100 seconds ahead.
    let is_whole_ttl = |left: Duration| left.abs_diff(TTL) < Duration::from_micros(1);
    assert!(is_whole_ttl(expect_held(&time.process(&cells, 5, 100), &lease()).await));
    // The marker now covers only the remaining holder.
    assert!(cells.last_marker_ttl().is_some_and(is_whole_ttl));
    time.advance(9);
    assert_eq!(store.renew(&held).await.unwrap(), Renewed::Renewed { remaining: TTL });
    time.advance(100);
    let before = cells.get("k");
    assert!(is_whole_ttl(expect_held(&time.process(&cells, 5, 0), &lease()).await));
    assert_eq!(cells.get("k"), before);
    expect_grant(&time.process(&cells, 5, 0), &permit()).await;
}

#[tokio::test]
async fn a_window_has_one_grant_despite_clock_skew() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let minutely = || Lease { once_per: Some(SECOND * 60), ..lease() };
    // 1,700,000,000 seconds after 1970 are 20 seconds into a minute.
    let (ahead, behind) = (time.process(&cells, 5, 41), time.process(&cells, 5, 0));
    for store in [&behind, &ahead] {
        let one = minutely();
        expect_grant(store, &one).await;
        store.release_one(&one, None).await.unwrap();
    }
    // Both the current minute and the next already had a grant.
    assert!(!expect_held(&behind, &minutely()).await.is_zero());
    time.advance(40);
    assert!(!expect_held(&behind, &minutely()).await.is_zero());
    time.advance(60);
    expect_grant(&behind, &minutely()).await;
}

#[tokio::test]
async fn collect_removes_only_unused_lock_records() {
    const DAY: Duration = Duration::from_secs(24 * 60 * 60);
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    expect_grant(&time.process(&cells, 100, 0), &lease()).await;
    let collector = time.process(&cells, 5, 0);
    time.advance(2 * 24 * 60 * 60);
    // It may be held: this process sees it for the first time.
    assert_eq!(collector.collect(DAY, 10).await.unwrap(), 0);
    time.advance(11);
    assert_eq!(collector.collect(DAY, 10).await.unwrap(), 1);
    assert_eq!(collector.inspect("k").await.unwrap(), None);
    cells.put("foreign", b"something else");
    assert_eq!(collector.collect(Duration::ZERO, 10).await.unwrap(), 0);
}

#[tokio::test]
async fn list_skips_unreadable_records() {
    let (time, cells) = (SimulatedTime::default(), MockCells::default());
    let store = time.process(&cells, 100, 0);
    cells.put("foreign", b"something else");
    expect_grant(&store, &lease()).await;
    let listed = store.list(ListRequest::new("", None, 10)).await.unwrap();
    assert!(matches!(&listed[..], [record] if &*record.key == "k"), "{listed:?}");
    assert!(store.inspect("foreign").await.is_err());
}
