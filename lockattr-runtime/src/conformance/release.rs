//! A release ends this owner's lease at once, and no other lease.

use std::time::Duration;

use super::fixture::{Fixture, assert_busy, is_held, must_acquire, rival, wait_until_free};
use crate::lease::{Lease, RecordState, Released};
use crate::store::{Store, StoreExt as _};

pub(super) async fn a_released_key_is_free_at_once<S: Store>(fixture: &Fixture<S>) {
    let lease = fixture.lease("freed");
    let token = must_acquire(&*fixture.store, &lease).await;
    assert_eq!(fixture.store.release_one(&lease, None).await.unwrap(), Released::Released);
    if let Some(record) = fixture.store.inspect(&lease.key).await.unwrap() {
        assert_eq!((record.token, record.state), (token, RecordState::Free));
    }
    assert!(must_acquire(&*fixture.store, &rival(&lease)).await > token);
}

pub(super) async fn a_second_release_does_no_harm<S: Store>(fixture: &Fixture<S>) {
    let store = &*fixture.store;
    let (first, second) = (fixture.lease("twice"), fixture.lease("twice"));
    must_acquire(store, &first).await;
    store.release_one(&first, None).await.unwrap();
    assert_ne!(store.release_one(&first, None).await.unwrap(), Released::Released);
    must_acquire(store, &second).await;
    assert_ne!(store.release_one(&first, None).await.unwrap(), Released::Released);
    assert_busy(store, &rival(&first)).await;
    assert_eq!(store.release_one(&second, None).await.unwrap(), Released::Released);
}

pub(super) async fn another_owner_releases_nothing<S: Store>(fixture: &Fixture<S>) {
    let lease = fixture.lease("mine");
    must_acquire(&*fixture.store, &lease).await;
    for keep in [None, Some(Duration::from_secs(1)), Some(lease.ttl)] {
        assert_eq!(fixture.store.release_one(&rival(&lease), keep).await.unwrap(), Released::NotHeld);
    }
    assert!(is_held(&*fixture.store, &lease.key).await);
    assert_busy(&*fixture.store, &rival(&lease)).await;
}

pub(super) async fn an_unknown_key_is_not_released_nor_created<S: Store>(fixture: &Fixture<S>) {
    let lease = fixture.lease("unknown");
    assert_eq!(fixture.store.release_one(&lease, None).await.unwrap(), Released::NotHeld);
    assert_eq!(fixture.store.inspect(&lease.key).await.unwrap(), None);
}

pub(super) async fn an_expired_lease_is_released_without_a_lock_delay<S: Store>(fixture: &Fixture<S>) {
    let store = &*fixture.store;
    let lease = fixture.short_lease("late");
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    assert_eq!(store.release_one(&lease, None).await.unwrap(), Released::Released);
    // The holder has confirmed that it is done, so no lock delay is needed.
    must_acquire(store, &Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) }).await;
}
