//! A release ends this owner's lease at once, and no other lease.

use std::time::Duration;

use super::fixture::{Bench, assert_busy, is_held, must_acquire, rival, wait_until_free};
use crate::lease::{Lease, RecordState, Released};
use crate::store::{Store, StoreExt as _};

pub(super) async fn a_released_key_is_free_at_once<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("freed");
    let token = must_acquire(&*bench.store, &lease).await;
    assert_eq!(bench.store.release_one(&lease, None).await.unwrap(), Released::Released);
    if let Some(record) = bench.store.inspect(&lease.key).await.unwrap() {
        assert_eq!((record.token, record.state), (token, RecordState::Free));
    }
    assert!(must_acquire(&*bench.store, &rival(&lease)).await > token);
}

pub(super) async fn a_second_release_does_no_harm<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let (first, second) = (bench.lease("twice"), bench.lease("twice"));
    must_acquire(store, &first).await;
    store.release_one(&first, None).await.unwrap();
    assert_ne!(store.release_one(&first, None).await.unwrap(), Released::Released);
    must_acquire(store, &second).await;
    assert_ne!(store.release_one(&first, None).await.unwrap(), Released::Released);
    assert_busy(store, &rival(&first)).await;
    assert_eq!(store.release_one(&second, None).await.unwrap(), Released::Released);
}

pub(super) async fn another_owner_releases_nothing<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("mine");
    must_acquire(&*bench.store, &lease).await;
    for keep in [None, Some(Duration::from_secs(1)), Some(lease.ttl)] {
        assert_eq!(bench.store.release_one(&rival(&lease), keep).await.unwrap(), Released::NotHeld);
    }
    assert!(is_held(&*bench.store, &lease.key).await);
    assert_busy(&*bench.store, &rival(&lease)).await;
}

pub(super) async fn an_unknown_key_is_not_released_nor_created<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("unknown");
    assert_eq!(bench.store.release_one(&lease, None).await.unwrap(), Released::NotHeld);
    assert_eq!(bench.store.inspect(&lease.key).await.unwrap(), None);
}

pub(super) async fn an_expired_lease_is_released_without_a_lock_delay<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.short_lease("late");
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    assert_eq!(store.release_one(&lease, None).await.unwrap(), Released::Released);
    // The holder has confirmed that it is done, so no lock delay is needed.
    must_acquire(store, &Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) }).await;
}
