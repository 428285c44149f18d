//! The key of a cancelled call stays locked for a while, and the store alone knows for how long.

use std::future::pending;
use std::num::NonZeroU32;
use std::time::Duration;

use super::fixture::{Bench, WAIT_TIMEOUT, assert_busy, must_acquire, rival, take_over};
use super::locker::locker;
use crate::lease::{Acquired, Lease, Mode, Released};
use crate::store::{Feature, Store, StoreExt as _};
use crate::time::Moment;

/// A store without the feature never gets such a request, so it only has to release the lease.
async fn assert_settles<S: Store>(bench: &Bench<S>, lease: &Lease) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    if !store.supports(Feature::Settle) {
        assert_eq!(store.release_one(lease, None).await.unwrap(), Released::Released);
        return;
    }
    let shorten =
        async |lease: &Lease, time| store.release_one(&lease.clone_settling_for(time), None).await.unwrap();

    assert_eq!(shorten(&rival(lease), Duration::ZERO).await, Released::NotHeld);
    let time = lease.ttl / 2;
    for requested in [time, lease.ttl] {
        assert_eq!(shorten(lease, requested).await, Released::Released);
        let response = other.acquire_one(&rival(lease)).await.unwrap();
        let Acquired::Taken { remaining, holder: Some(holder), .. } = &response else {
            panic!("expected a holder, got {response:?}");
        };
        assert!(holder.is_settling() && *remaining <= time + Duration::from_secs(1), "{response:?}");
    }

    let (time, started) = (Duration::from_secs(1), Moment::now());
    assert_eq!(shorten(lease, time).await, Released::Released);
    let successor = rival(lease);
    take_over(&other, &successor).await;
    let took = Moment::now().since(started);
    assert!(took >= time * 9 / 10, "the key was free after {took:?}");

    assert_ne!(shorten(lease, Duration::ZERO).await, Released::Released);
    assert_ne!(store.release_one(lease, None).await.unwrap(), Released::Released);
    assert_busy(store, &rival(lease)).await;
}

pub(super) async fn a_shortened_lease_ends_without_a_release<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("k");
    must_acquire(&*bench.store, &lease).await;
    assert_settles(bench, &lease).await;
}

pub(super) async fn a_shortened_permit_ends_and_spares_the_others<S: Store>(bench: &Bench<S>) {
    let kept = Lease { mode: Mode::Permits(NonZeroU32::new(2).unwrap()), ..bench.lease("k") };
    let lease = rival(&kept);
    must_acquire(&*bench.store, &kept).await;
    must_acquire(&*bench.store, &lease).await;
    assert_settles(bench, &lease).await;
    assert_eq!(bench.store.release_one(&kept, None).await.unwrap(), Released::Released);
}

pub(super) async fn a_call_waits_for_the_keys_of_a_cancelled_body<S: Store>(bench: &Bench<S>) {
    let (one, other) = (locker(bench).await, locker(bench).await);
    let (max_hold, expires) = (Duration::from_millis(200), bench.lease("").ttl);
    let wait = if bench.store.supports(Feature::Settle) { Duration::ZERO } else { WAIT_TIMEOUT };
    for keys in [&["a"][..], &["b", "c"]] {
        let call =
            one.lock_many(keys).expires(expires).max_hold(max_hold).run(async |_| pending::<()>().await);
        let started = Moment::now();
        assert!(call.await.unwrap_err().is_lost());
        while !one.inner.leases.releasing_owners().is_empty() && wait.is_zero() {
            one.flush().await;
        }
        other.lock_many(keys).wait(wait).run(async |_| ()).await.unwrap();
        let took = Moment::now().since(started);
        assert!(took >= max_hold * 3, "the keys were free after {took:?}");
    }
}
