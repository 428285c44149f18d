//! Acquiring several shared keys together.

use super::{A_FEW_SECONDS, reader, waiting_writer};
use crate::conformance::fixture::{Bench, assert_busy, eventually, must_acquire, rival, state};
use crate::lease::{Acquired, Lease, RecordState};
use crate::store::{Feature, Store, StoreExt as _};

pub(in crate::conformance) async fn readers_take_several_keys_or_none<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let both_keys = || {
        let one = reader(&bench.lease("a"));
        [one.clone(), Lease { key: bench.key("b"), ..one }]
    };
    let (first, second) = (both_keys(), both_keys());
    for both in [&first, &second] {
        assert!(matches!(store.acquire_many(both).await.unwrap(), Acquired::Granted { .. }));
    }
    store.release_many(&first, None).await.unwrap();
    store.release_many(&second, None).await.unwrap();
    let writer = bench.lease("b");
    must_acquire(store, &writer).await;
    let other_reader = reader(&bench.lease("a"));
    must_acquire(store, &other_reader).await;
    let third = both_keys().map(|lease| Lease { waits: A_FEW_SECONDS, ..lease });
    let response = store.acquire_many(&third).await.unwrap();
    assert!(matches!(response, Acquired::Taken { index: 1, .. }), "{response:?}");
    // A waiting reader does not block other readers.
    must_acquire(store, &reader(&other_reader)).await;
}

pub(in crate::conformance) async fn a_waiter_for_another_key_keeps_no_readers_out<S: Store>(
    bench: &Bench<S>,
) {
    let store = &*bench.store;
    let crashed = reader(&bench.short_lease("a"));
    must_acquire(store, &crashed).await;
    eventually("a reader to expire", async || {
        matches!(state(store, &crashed.key).await, None | Some(RecordState::Free)).then_some(())
    })
    .await;
    must_acquire(store, &bench.lease("b")).await;
    let one = waiting_writer(&bench.lease("a"));
    let both = [one.clone(), Lease { key: bench.key("b"), ..one }];
    let response = store.acquire_many(&both).await.unwrap();
    assert!(matches!(response, Acquired::Taken { index: 1, .. }), "{response:?}");
    must_acquire(store, &reader(&bench.lease("a"))).await;
}

pub(in crate::conformance) async fn a_waiter_for_several_keys_keeps_newcomers_out_in_order<S: Store>(
    bench: &Bench<S>,
) {
    let store = &*bench.store;
    let inside = ["a", "b", "c"].map(|name| reader(&bench.lease(name)));
    for reader in &inside {
        must_acquire(store, reader).await;
    }
    // `a` now has no readers, but new ones could join.
    store.release_one(&inside[0], None).await.unwrap();
    // If a store rolls back some of the keys, their owner is spent, so each attempt uses a new one.
    let all = || {
        let one = waiting_writer(&bench.lease("a"));
        ["a", "b", "c"].map(|name| Lease { key: bench.key(name), ..one.clone() })
    };
    assert!(matches!(store.acquire_many(&all()).await.unwrap(), Acquired::Taken { index: 1, .. }));
    assert_busy(store, &rival(&inside[1])).await;
    // A store that acquires keys one by one briefly granted `a` to the writer, so `a` is no longer shared.
    if store.supports(Feature::AtomicMany) {
        assert_busy(store, &rival(&inside[0])).await;
    }
    // A reader of one key may wait for a later key. The writer is waiting for that reader, so it must not block it
    // there.
    let late = rival(&inside[2]);
    must_acquire(store, &late).await;
    store.release_many(&[inside[1].clone(), inside[2].clone()], None).await.unwrap();
    store.release_one(&late, None).await.unwrap();
    assert!(matches!(store.acquire_many(&all()).await.unwrap(), Acquired::Granted { .. }));
}
