//! Cancellation at any await point: the request may still arrive later, and a release by the same owner ends that
//! lease.

use std::future::{Future, poll_fn};
use std::pin::pin;
use std::task::Poll;

use super::fixture::{Bench, eventually, is_held, must_acquire, rival};
use crate::lease::{Lease, Owner, RecordState};
use crate::store::{Store, StoreExt as _};

/// Polls `work` at most `times` times, and then drops it.
pub(super) async fn poll_at_most<T>(work: impl Future<Output = T>, times: usize) -> Option<T> {
    let mut work = pin!(work);
    let mut left = times;
    poll_fn(|cx| {
        if left == 0 {
            return Poll::Ready(None);
        }
        left -= 1;
        match work.as_mut().poll(cx) {
            Poll::Ready(response) => Poll::Ready(Some(response)),
            Poll::Pending if left == 0 => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

/// Runs `work` with a limit of 0, 1, 2 … polls, until it completes.
pub(super) async fn for_each_poll_limit<T>(mut work: impl AsyncFnMut(usize) -> Option<T>) {
    for polls in 0..100_000 {
        if work(polls).await.is_some() {
            assert!(polls > 0);
            return;
        }
    }
    panic!("the future did not complete within 100,000 polls");
}

pub(super) async fn an_acquire_dropped_anywhere_leaves_nothing_held<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    for_each_poll_limit(async |polls| {
        let lease = bench.lease(&format!("dropped{polls}"));
        let ended = poll_at_most(store.acquire_one(&lease), polls).await.map(|response| response.unwrap());
        eventually("all keys to be released", async || {
            store.release_one(&lease, None).await.unwrap();
            (!is_held(store, &lease.key).await).then_some(())
        })
        .await;
        must_acquire(store, &rival(&lease)).await;
        ended
    })
    .await;
}

pub(super) async fn an_acquire_of_many_dropped_anywhere_leaves_nothing_held<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    for_each_poll_limit(async |polls| {
        let owner = Owner::random();
        let leases = ["a", "b", "c"].map(|name| Lease { owner, ..bench.lease(&format!("{name}{polls}")) });
        let ended = poll_at_most(store.acquire_many(&leases), polls).await.map(|response| response.unwrap());
        for lease in &leases {
            eventually("all keys to be released", async || {
                store.release_many(&leases, None).await.unwrap();
                (!is_held(store, &lease.key).await).then_some(())
            })
            .await;
        }
        for lease in &leases {
            must_acquire(store, &rival(lease)).await;
        }
        ended
    })
    .await;
}

pub(super) async fn a_release_dropped_anywhere_can_be_repeated<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    for_each_poll_limit(async |polls| {
        let lease = bench.lease(&format!("dropped{polls}"));
        must_acquire(store, &lease).await;
        let ended =
            poll_at_most(store.release_one(&lease, None), polls).await.map(|response| response.unwrap());
        store.release_one(&lease, None).await.unwrap();
        let record = store.inspect(&lease.key).await.unwrap();
        assert!(record.is_none_or(|record| record.state == RecordState::Free));
        must_acquire(store, &rival(&lease)).await;
        ended
    })
    .await;
}
