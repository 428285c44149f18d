//! Several keys are acquired all together or not at all.

use super::fixture::{Bench, assert_busy, is_held, must_acquire, rival};
use crate::lease::{Acquired, FencingToken, Lease, Owner, Released};
use crate::store::{Store, StoreExt as _};

/// One owner's leases of several keys.
fn leases_for<S: Store>(bench: &Bench<S>, names: &[&str]) -> Vec<Lease> {
    let owner = Owner::random();
    names.iter().map(|name| Lease { owner, ..bench.lease(name) }).collect()
}

fn with_new_owner(leases: &[Lease]) -> Vec<Lease> {
    let owner = Owner::random();
    leases.iter().map(|lease| Lease { owner, ..lease.clone() }).collect()
}

async fn must_acquire_all<S: Store>(store: &S, leases: &[Lease]) -> Vec<FencingToken> {
    match store.acquire_many(leases).await {
        Ok(response @ Acquired::Granted { remaining, .. }) => {
            let tokens = response.tokens();
            assert!(leases.iter().all(|lease| remaining <= lease.ttl));
            assert_eq!(tokens.len(), leases.len());
            tokens
        }
        other => panic!("expected all keys to be granted, got {other:?}"),
    }
}

pub(super) async fn all_are_granted_with_their_tokens<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let leases = leases_for(bench, &["a", "b", "c"]);
    let tokens = must_acquire_all(store, &leases).await;
    for (lease, token) in leases.iter().zip(tokens) {
        assert_eq!(store.inspect(&lease.key).await.unwrap().map(|record| record.token), Some(token));
        assert_busy(store, &rival(lease)).await;
        assert_eq!(
            must_acquire(store, lease).await,
            token,
            "requesting one of the keys again should return its token"
        );
    }
}

pub(super) async fn one_that_is_taken_leaves_none_held<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    for (position, name) in ["a", "b", "c"].into_iter().enumerate() {
        let blocker = bench.lease(name);
        must_acquire(store, &blocker).await;
        let leases = leases_for(bench, &["a", "b", "c"]);
        match store.acquire_many(&leases).await.unwrap() {
            Acquired::Taken { index, remaining, holder, .. } => {
                assert_eq!(index, position);
                assert!(remaining <= blocker.ttl);
                assert!(holder.is_none_or(|holder| holder == blocker.holder));
            }
            other => panic!("{other:?}"),
        }
        for (other, lease) in leases.iter().enumerate() {
            assert_eq!(is_held(store, &lease.key).await, other == position, "{}", lease.key);
        }
        store.release_one(&blocker, None).await.unwrap();
    }
    must_acquire_all(store, &leases_for(bench, &["a", "b", "c"])).await;
}

pub(super) async fn one_that_is_spent_leaves_none_held<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    for position in 0..3 {
        let leases = leases_for(bench, &["a", "b", "c"]);
        let tokens = must_acquire_all(store, &leases).await;
        store.force_release(&leases[position].key, tokens[position]).await.unwrap();
        assert_eq!(store.acquire_many(&leases).await.unwrap(), Acquired::Spent);
        for lease in &leases {
            assert!(!is_held(store, &lease.key).await, "{} is still held", lease.key);
        }
    }
}

pub(super) async fn a_repeat_gives_the_same_tokens<S: Store>(bench: &Bench<S>) {
    let leases = leases_for(bench, &["a", "b"]);
    let tokens = must_acquire_all(&*bench.store, &leases).await;
    assert_eq!(must_acquire_all(&*bench.store, &leases).await, tokens);
}

pub(super) async fn all_are_released_and_once_more_without_harm<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let leases = leases_for(bench, &["a", "b", "c"]);
    must_acquire_all(store, &leases).await;
    // A key that was released before must not keep the others from being released.
    store.release_one(&leases[1], None).await.unwrap();
    assert_ne!(store.release_many(&leases, None).await.unwrap(), Released::Released);
    let next = with_new_owner(&leases);
    must_acquire_all(store, &next).await;
    store.release_many(&leases, None).await.unwrap();
    for lease in &next {
        assert!(is_held(store, &lease.key).await);
    }
}

pub(super) async fn a_refusal_is_never_seen_by_others<S: Store>(bench: &Bench<S>) {
    let (store, prober) = (&*bench.store, bench.new_handle().await);
    must_acquire(store, &bench.lease("taken")).await;
    let rejected = async {
        for _ in 0..50 {
            let leases = leases_for(bench, &["free", "taken"]);
            assert!(matches!(store.acquire_many(&leases).await.unwrap(), Acquired::Taken { .. }));
        }
    };
    let probing = async {
        for _ in 0..50 {
            let lease = bench.lease("free");
            must_acquire(&prober, &lease).await;
            prober.release_one(&lease, None).await.unwrap();
        }
    };
    tokio::join!(rejected, probing);
}

pub(super) async fn opposite_orders_never_share<S: Store>(bench: &Bench<S>) {
    let (here, there) = (&*bench.store, bench.new_handle().await);
    for _ in 0..50 {
        let (ours, theirs) = (leases_for(bench, &["a", "b"]), leases_for(bench, &["b", "a"]));
        let (one, other) = tokio::join!(here.acquire_many(&ours), there.acquire_many(&theirs));
        let won = [one.unwrap(), other.unwrap()].map(|response| matches!(response, Acquired::Granted { .. }));
        assert_eq!(
            won.iter().filter(|won| **won).count(),
            1,
            "exactly one contender should acquire both keys"
        );
        here.release_many(&ours, None).await.unwrap();
        there.release_many(&theirs, None).await.unwrap();
    }
}
