//! A renewal moves the expiry of an existing lease, and does nothing else.

use super::fixture::{Bench, assert_busy, eventually, is_held, must_acquire, rival, wait_until_free};
use crate::lease::{Acquired, Lease, Renewed};
use crate::store::{Store, StoreExt as _};
use crate::time::Moment;

pub(super) async fn a_renewal_keeps_the_lease_beyond_its_first_ttl<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let brief = bench.short_lease("renewed");
    let (started, ttl) = (Moment::now(), brief.ttl);
    must_acquire(store, &brief).await;
    let longer = Lease { ttl: bench.lease("").ttl, ..brief };
    let Ok(Renewed::Renewed { remaining }) = store.renew(&longer).await else {
        panic!("the lease should still be live")
    };
    assert!(remaining > ttl && remaining <= longer.ttl, "{remaining:?}");
    eventually("the original TTL to elapse", async || {
        (Moment::now().since(started) > ttl * 3 / 2).then_some(())
    })
    .await;
    assert_busy(store, &rival(&longer)).await;
    assert!(matches!(store.renew(&longer).await.unwrap(), Renewed::Renewed { .. }));
}

pub(super) async fn a_renewal_keeps_the_token<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("token");
    let token = must_acquire(&*bench.store, &lease).await;
    for _ in 0..3 {
        assert!(matches!(bench.store.renew(&lease).await.unwrap(), Renewed::Renewed { .. }));
    }
    assert_eq!(bench.store.inspect(&lease.key).await.unwrap().map(|record| record.token), Some(token));
    assert_eq!(must_acquire(&*bench.store, &lease).await, token);
}

pub(super) async fn a_renewal_never_shortens<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("long");
    must_acquire(store, &lease).await;
    let shorter = Lease { ttl: bench.short_lease("").ttl, ..lease.clone() };
    for _ in 0..2 {
        let Ok(Renewed::Renewed { remaining }) = store.renew(&shorter).await else {
            panic!("the lease should still be live")
        };
        assert!(remaining > shorter.ttl * 2, "{remaining:?} are left of {:?}", lease.ttl);
    }
    assert!(assert_busy(store, &rival(&lease)).await > shorter.ttl * 2);
}

pub(super) async fn another_owner_renews_nothing<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("mine");
    let lease = Lease { ttl: lease.ttl / 2, ..lease };
    must_acquire(store, &lease).await;
    let thief = Lease { ttl: lease.ttl * 2, ..rival(&lease) };
    assert_eq!(store.renew(&thief).await.unwrap(), Renewed::Lost);
    assert!(
        assert_busy(store, &rival(&lease)).await <= lease.ttl,
        "another owner's renewal changed the expiry"
    );
    assert_eq!(store.renew(&rival(&lease)).await.unwrap(), Renewed::Lost);
}

pub(super) async fn an_unknown_key_is_not_created<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("unknown");
    assert_eq!(bench.store.renew(&lease).await.unwrap(), Renewed::Lost);
    assert_eq!(bench.store.inspect(&lease.key).await.unwrap(), None);
}

pub(super) async fn a_released_lease_is_not_revived<S: Store>(bench: &Bench<S>) {
    let lease = bench.lease("released");
    must_acquire(&*bench.store, &lease).await;
    bench.store.release_one(&lease, None).await.unwrap();
    assert_eq!(bench.store.renew(&lease).await.unwrap(), Renewed::Lost);
    assert!(!is_held(&*bench.store, &lease.key).await);
}

pub(super) async fn an_expired_lease_is_not_revived<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.short_lease("expired");
    must_acquire(store, &lease).await;
    wait_until_free(store, &lease.key).await;
    // Nobody has acquired the key meanwhile, but somebody could have.
    assert_eq!(store.renew(&lease).await.unwrap(), Renewed::Lost);
    assert!(!is_held(store, &lease.key).await);
    assert_eq!(store.acquire_one(&lease).await.unwrap(), Acquired::Spent);
}
