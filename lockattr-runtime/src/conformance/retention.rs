//! `collect` removes the records of keys that are not used any more, and no others.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::fixture::{Bench, assert_busy, eventually, is_held, must_acquire, resend, rival, state};
use crate::lease::{Acquired, Lease, RecordState, Renewed};
use crate::store::{Store, StoreExt as _};

const DAY: Duration = Duration::from_hours(24);
const KEYS: usize = 2_000;
const TASKS: usize = 8;

pub(super) async fn collect_spares_what_is_in_use<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let (held, fresh) = (bench.lease("held"), bench.lease("fresh"));
    let token = must_acquire(store, &held).await;
    let last = must_acquire(store, &fresh).await;
    store.release_one(&fresh, None).await.unwrap();
    store.collect(DAY, 100_000).await.unwrap();
    let record = store.inspect(&fresh.key).await.unwrap();
    assert_eq!(record.map(|record| record.token), Some(last), "a recently used record was deleted");
    store.collect(Duration::ZERO, 100_000).await.unwrap();
    assert_eq!(must_acquire(store, &held).await, token, "the key should be held");
    assert!(is_held(store, &held.key).await);
}

pub(super) async fn collect_spares_what_is_kept<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("kept");
    must_acquire(store, &lease).await;
    store.release_one(&lease, Some(lease.ttl)).await.unwrap();
    store.collect(Duration::ZERO, 100_000).await.unwrap();
    assert!(matches!(state(store, &lease.key).await, Some(RecordState::Kept { .. })));
}

pub(super) async fn collect_removes_thousands_of_keys_in_bounded_steps<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    // Removes records of earlier runs.
    while store.collect(Duration::ZERO, 5_000).await.unwrap() > 0 {}
    let held = bench.lease("held");
    let token = must_acquire(store, &held).await;

    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let store = Arc::clone(&bench.store);
        let leases: Vec<_> =
            (task..KEYS).step_by(TASKS).map(|n| bench.lease(&format!("order:{n}"))).collect();
        tasks.spawn(async move {
            for lease in leases {
                must_acquire(&*store, &lease).await;
                store.release_one(&lease, None).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(store.collect(DAY, 100_000).await.unwrap(), 0, "a recently used record was deleted");

    let mut removed = 0;
    loop {
        let step = store.collect(Duration::ZERO, 1_500).await.unwrap();
        assert!(step <= 1_500, "{step} records were deleted in one call");
        if step == 0 {
            break;
        }
        removed += step;
    }
    // An earlier run that was killed may have left leases that end meanwhile.
    assert!(removed >= KEYS, "only {removed} records were deleted");
    for n in (0..KEYS).step_by(97) {
        assert_eq!(store.inspect(&bench.key(&format!("order:{n}"))).await.unwrap(), None);
    }
    assert_eq!(must_acquire(store, &held).await, token);
    must_acquire(store, &Lease { key: bench.key("order:7"), ..rival(&held) }).await;
}

/// A key may be acquired between the check that finds its record unused and the deletion.
pub(super) async fn collect_removes_nothing_that_was_just_taken<S: Store>(bench: &Bench<S>) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    for _ in 0..20 {
        let first = bench.lease("taken");
        must_acquire(store, &first).await;
        store.release_one(&first, None).await.unwrap();
        let next = rival(&first);
        let (_, response) =
            tokio::join!(resend(|| other.collect(Duration::ZERO, 1000)), resend(|| store.acquire_one(&next)));
        assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
        assert_busy(&other, &rival(&first)).await;
        assert!(matches!(store.renew(&next).await.unwrap(), Renewed::Renewed { .. }));
        store.release_one(&next, None).await.unwrap();
    }
}

/// A handle may cache the record that it last wrote. A recreated record must never match that after some writes, so a
/// key-value store must not reuse the versions of a deleted key.
pub(super) async fn earlier_holders_of_collected_keys_are_refused<S: Store>(bench: &Bench<S>) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    for renewals in 0..4 {
        let lease = bench.lease(&format!("collected{renewals}"));
        must_acquire(store, &lease).await;
        store.release_one(&lease, None).await.unwrap();
        eventually("the record to be collected", async || {
            other.collect(Duration::ZERO, 1000).await.unwrap();
            other.inspect(&lease.key).await.unwrap().is_none().then_some(())
        })
        .await;
        let next = rival(&lease);
        must_acquire(&other, &next).await;
        for _ in 0..renewals {
            assert!(matches!(other.renew(&next).await.unwrap(), Renewed::Renewed { .. }));
        }
        assert_busy(store, &rival(&lease)).await;
    }
}

/// Some servers create a missing record on a conditional update, whatever version it names.
pub(super) async fn a_renewal_does_not_recreate_a_collected_key<S: Store>(bench: &Bench<S>) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    let lease = bench.lease("deleted");
    let token = must_acquire(store, &lease).await;
    eventually("the record to be collected", async || {
        other.force_release(&lease.key, token).await.unwrap();
        other.collect(Duration::ZERO, 1000).await.unwrap();
        other.inspect(&lease.key).await.unwrap().is_none().then_some(())
    })
    .await;
    let renewed = store.renew(&lease).await.unwrap();
    assert!(!matches!(renewed, Renewed::Renewed { .. }), "a deleted lease was renewed");
}
