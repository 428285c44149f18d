//! Tokens increase with every grant, whatever happened in between.

use std::time::{Duration, SystemTime};

use super::fixture::{Bench, eventually, must_acquire, rival, take_over};
use crate::lease::{FencingToken, Lease, Renewed};
use crate::store::{Store, StoreExt as _};

pub(super) async fn tokens_grow_over_release_expiry_and_force<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let first = bench.lease("growing");
    let mut tokens = vec![must_acquire(store, &first).await];
    store.release_one(&first, None).await.unwrap();
    let second = bench.short_lease("growing");
    tokens.push(must_acquire(store, &second).await);
    let third = bench.lease("growing");
    tokens.push(take_over(store, &third).await);
    store.force_release(&third.key, tokens[2]).await.unwrap();
    tokens.push(must_acquire(store, &rival(&third)).await);
    assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
}

pub(super) async fn tokens_grow_after_the_record_was_collected<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("forgotten");
    let token = must_acquire(store, &lease).await;
    store.release_one(&lease, None).await.unwrap();
    eventually("the record to be collected", async || {
        store.collect(Duration::ZERO, 1000).await.unwrap();
        store.inspect(&lease.key).await.unwrap().is_none().then_some(())
    })
    .await;
    assert!(must_acquire(store, &rival(&lease)).await > token);
}

pub(super) async fn a_token_is_an_exact_double<S: Store>(bench: &Bench<S>) {
    let token = must_acquire(&*bench.store, &bench.lease("double")).await.get();
    assert!(token < 1 << 53, "{token}");
    // Tokens must come from the clock, because a counter would restart on a server that has lost its data.
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    let min = now.saturating_sub(Duration::from_secs(10 * 60)).as_micros();
    assert!(u128::from(token) > min, "token {token} is less than the Unix time in microseconds");
}

pub(super) async fn a_block_of_tokens_is_the_holders_alone<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = Lease { tokens: 1000, ..bench.lease("block") };
    let first = must_acquire(store, &lease).await;
    assert_eq!(
        must_acquire(store, &lease).await,
        first,
        "a duplicate request should return the same first token"
    );
    let last = store.inspect(&lease.key).await.unwrap().map(|record| record.token);
    assert_eq!(
        last,
        Some(FencingToken::new(first.get() + 999)),
        "the record should store the block's last token"
    );
    store.release_one(&lease, None).await.unwrap();
    assert!(must_acquire(store, &rival(&lease)).await.get() > first.get() + 999);
}

pub(super) async fn a_grant_honours_the_token_floor<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("floor");
    let usual = must_acquire(store, &lease).await.get();
    store.release_one(&lease, None).await.unwrap();
    let floor = usual + 1_000_000_000_000;
    let lifted = Lease { token_floor: Some(floor), ..rival(&lease) };
    let token = must_acquire(store, &lifted).await.get();
    assert_eq!(token, floor, "the token should equal a floor that exceeds the clock and the last token");
    store.release_one(&lifted, None).await.unwrap();
    assert!(must_acquire(store, &rival(&lease)).await.get() > token);
}

pub(super) async fn a_renewal_honours_the_token_floor<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let lease = bench.lease("floor");
    let token = must_acquire(store, &lease).await.get();
    let lifted = Lease { token_floor: Some(token + 1000), ..lease.clone() };
    assert!(matches!(store.renew(&lifted).await.unwrap(), Renewed::Renewed { .. }));
    assert!(
        store.inspect(&lease.key).await.unwrap().is_some_and(|record| record.token.get() >= token + 1000)
    );
    // A floor below the current token changes nothing.
    let low = Lease { token_floor: Some(1), ..lease.clone() };
    assert!(matches!(store.renew(&low).await.unwrap(), Renewed::Renewed { .. }));
    store.release_one(&lease, None).await.unwrap();
    assert!(must_acquire(store, &rival(&lease)).await.get() > token + 1000);
}

pub(super) async fn a_token_floor_moves_the_whole_block<S: Store>(bench: &Bench<S>) {
    const AHEAD: u64 = 1_000_000_000_000;
    let store = &*bench.store;
    let lease = Lease { tokens: 10, ..bench.lease("floor") };
    let last = async || {
        store.inspect(&lease.key).await.unwrap().expect("a granted key should have a record").token.get()
    };
    let floor = must_acquire(store, &lease).await.get() + AHEAD;
    let lifted = Lease { token_floor: Some(floor), ..lease.clone() };
    assert!(matches!(store.renew(&lifted).await.unwrap(), Renewed::Renewed { .. }));
    assert_eq!(last().await, floor + 9, "a renewal should move the block of ten tokens to the floor");
    store.release_one(&lease, None).await.unwrap();
    let next = Lease { token_floor: Some(floor + AHEAD), ..rival(&lease) };
    assert_eq!(
        must_acquire(store, &next).await.get(),
        floor + AHEAD,
        "the block of ten tokens should start at the floor"
    );
    assert_eq!(last().await, floor + AHEAD + 9, "the record should store the last of ten tokens");
}
