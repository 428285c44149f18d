//! A lease expires by the store's clock: never early, and permanently.

use std::time::Duration;

use super::fixture::{Bench, assert_busy, eventually, must_acquire, rival, take_over, wait_until_free};
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::{Store, StoreExt as _};
use crate::time::Moment;

pub(super) async fn an_expired_lease_is_taken_over_but_not_before_its_time<S: Store>(bench: &Bench<S>) {
    let mut lease = bench.short_lease("crashed");
    // Use a fractional TTL, since stores count in different units.
    lease.ttl += Duration::from_millis(900);
    let sent = Moment::now();
    let token = must_acquire(&*bench.store, &lease).await;
    let next = take_over(&*bench.store, &rival(&lease)).await;
    let waited = Moment::now().since(sent);
    assert!(waited >= lease.ttl * 49 / 50, "taken over after {waited:?} of {:?}", lease.ttl);
    assert!(next > token);
}

pub(super) async fn an_expired_attempt_is_spent<S: Store>(bench: &Bench<S>) {
    let lease = bench.short_lease("late");
    must_acquire(&*bench.store, &lease).await;
    wait_until_free(&*bench.store, &lease.key).await;
    assert_eq!(bench.store.acquire_one(&lease).await.unwrap(), Acquired::Spent);
    assert_eq!(bench.store.renew(&lease).await.unwrap(), Renewed::Lost);
    must_acquire(&*bench.store, &rival(&lease)).await;
}

pub(super) async fn an_expired_holder_does_not_disturb_its_successor<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let (old, new) = (bench.short_lease("succession"), bench.lease("succession"));
    must_acquire(store, &old).await;
    let token = take_over(store, &new).await;
    assert_eq!(store.renew(&old).await.unwrap(), Renewed::Lost);
    // The old owner never released the key, so the response is not `AlreadyReleased`.
    assert_eq!(store.release_one(&old, None).await.unwrap(), Released::NotHeld);
    assert_eq!(store.release_one(&old, Some(old.ttl)).await.unwrap(), Released::NotHeld);
    assert_eq!(store.acquire_one(&old).await.unwrap(), Acquired::Spent);
    assert_busy(store, &rival(&old)).await;
    assert!(matches!(store.renew(&new).await.unwrap(), Renewed::Renewed { .. }));
    assert_eq!(must_acquire(store, &new).await, token);
}

pub(super) async fn a_lock_delay_keeps_an_expired_lease_out<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.short_lease("delayed");
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    let delayed = Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) };
    assert!(assert_busy(store, &delayed).await > lease.ttl);
    must_acquire(store, &rival(&lease)).await;
}

pub(super) async fn a_lock_delay_does_not_hold_back_a_released_key<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("delayed");
    must_acquire(&*bench.store, &lease).await;
    bench.store.release_one(&lease, None).await.unwrap();
    must_acquire(&*bench.store, &Lease { lock_delay: Duration::from_secs(600), ..rival(&lease) }).await;
}

pub(super) async fn what_remains_is_at_most_the_ttl_and_shrinks<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("clock");
    must_acquire(&*bench.store, &lease).await;
    let first = assert_busy(&*bench.store, &rival(&lease)).await;
    assert!(first <= lease.ttl, "{first:?}");
    eventually("time to pass", async || {
        let later = assert_busy(&*bench.store, &rival(&lease)).await;
        assert!(later <= first, "the remaining time grew from {first:?} to {later:?}");
        (later < first).then_some(())
    })
    .await;
}
