//! The store's own wait queue: waiters get the key in order, and none is lost.

use std::time::Duration;

use super::fixture::{
    Bench, WAIT_TIMEOUT, assert_busy, eventually, is_held, must_acquire, rival, wait_until_free,
};
use crate::lease::{Acquired, Lease, Released, Renewed, Turn, Waiting};
use crate::store::{Store, StoreExt as _, Wake, Watch};
use crate::time::Moment;

const LONG_TTL: Duration = Duration::from_secs(600);

/// Joins the queue, retrying until the store is ready to deliver grants.
async fn enqueue<S: Store>(store: &S, lease: &Lease, watch: &Watch) -> Waiting {
    let waiting = Waiting::new(watch.number(), Moment::now(), LONG_TTL);
    eventually("the owner to be queued", async || match store.join(lease, waiting).await.unwrap() {
        Acquired::Taken { queued, .. } => queued.then_some(()),
        other => panic!("expected {} to be held, got {other:?}", lease.key),
    })
    .await;
    waiting
}

async fn next_queue_grant(watch: &mut Watch) -> Turn {
    let turn = async {
        loop {
            match watch.next().await {
                Some(Wake::Granted(turn)) => return turn,
                Some(_) => {}
                None => panic!("the watch ended while its store was alive"),
            }
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, turn).await.expect("the queue should grant the key")
}

pub(super) async fn a_release_grants_the_key_to_the_first_waiter<S: Store>(bench: &Bench<S>) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    let (mut watch, mut others) = (store.watch().unwrap(), other.watch().unwrap());
    let holder = bench.lease("in order");
    let first_token = must_acquire(store, &holder).await;
    let (one, two) = (rival(&holder), rival(&holder));
    let asked = enqueue(&other, &one, &others).await.asked;
    enqueue(store, &two, &watch).await;
    assert_eq!(store.release_one(&holder, None).await.unwrap(), Released::Released);
    let first = next_queue_grant(&mut others).await;
    assert_eq!((first.owner, &first.key, first.asked), (one.owner, &one.key, asked));
    assert!(first.others_wait && first.token > first_token);
    assert!(is_held(store, &holder.key).await);
    assert_eq!(other.release_one(&one, None).await.unwrap(), Released::Released);
    let second = next_queue_grant(&mut watch).await;
    assert!(second.owner == two.owner && !second.others_wait && second.token > first.token);
    assert_eq!(store.release_one(&two, None).await.unwrap(), Released::Released);
    assert!(!is_held(store, &holder.key).await);
}

pub(super) async fn an_owner_has_one_place_and_keeps_it<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let mut watch = store.watch().unwrap();
    let holder = bench.lease("one place");
    must_acquire(store, &holder).await;
    let (one, two) = (rival(&holder), rival(&holder));
    enqueue(store, &one, &watch).await;
    enqueue(store, &two, &watch).await;
    let asked = enqueue(store, &one, &watch).await.asked;
    store.release_one(&holder, None).await.unwrap();
    let first = next_queue_grant(&mut watch).await;
    assert_eq!((first.owner, first.asked), (one.owner, asked));
    store.release_one(&one, None).await.unwrap();
    assert_eq!(next_queue_grant(&mut watch).await.owner, two.owner);
    store.release_one(&two, None).await.unwrap();
    assert!(!is_held(store, &holder.key).await);
}

pub(super) async fn a_waiter_that_gave_up_is_passed_over<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let mut watch = store.watch().unwrap();
    let holder = bench.lease("given up");
    must_acquire(store, &holder).await;
    let (one, two, three) = (rival(&holder), rival(&holder), rival(&holder));
    for lease in [&one, &two, &three] {
        enqueue(store, lease, &watch).await;
    }
    assert_eq!(store.release_one(&one, None).await.unwrap(), Released::Released);
    assert_eq!(store.release_one(&one, None).await.unwrap(), Released::NotHeld);
    let gives_up = Waiting::new(watch.number(), Moment::now(), Duration::ZERO);
    let response = store.join(&two, gives_up).await.unwrap();
    assert!(matches!(response, Acquired::Taken { queued: false, .. }), "{response:?}");
    store.release_one(&holder, None).await.unwrap();
    assert_eq!(next_queue_grant(&mut watch).await.owner, three.owner);
}

pub(super) async fn a_waiter_out_of_reach_is_passed_over<S: Store>(bench: &Bench<S>) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    let (mut watch, others) = (store.watch().unwrap(), other.watch().unwrap());
    let holder = bench.lease("gone");
    must_acquire(store, &holder).await;
    let (one, two) = (rival(&holder), rival(&holder));
    enqueue(&other, &one, &others).await;
    enqueue(store, &two, &watch).await;
    drop((others, other));
    // The store may need some time to notice that the waiter is gone.
    tokio::time::sleep(Duration::from_secs(2)).await;
    store.release_one(&holder, None).await.unwrap();
    assert_eq!(next_queue_grant(&mut watch).await.owner, two.owner);
}

pub(super) async fn a_place_runs_out<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let watch = store.watch().unwrap();
    let holder = bench.lease("run out");
    must_acquire(store, &holder).await;
    let one = rival(&holder);
    enqueue(store, &one, &watch).await;
    store.join(&one, Waiting::new(watch.number(), Moment::now(), Duration::from_millis(50))).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    store.release_one(&holder, None).await.unwrap();
    assert!(!is_held(store, &holder.key).await);
}

pub(super) async fn a_turn_is_a_lease_like_any_other<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let mut watch = store.watch().unwrap();
    let holder = bench.lease("like any other");
    must_acquire(store, &holder).await;
    let mut next = rival(&holder);
    next.tokens = 5;
    enqueue(store, &next, &watch).await;
    store.release_one(&holder, None).await.unwrap();
    let turn = next_queue_grant(&mut watch).await;
    let again = store.acquire_one(&next).await.unwrap();
    assert!(matches!(again, Acquired::Granted { token, .. } if token == turn.token), "{again:?}");
    assert!(matches!(store.renew(&next).await.unwrap(), Renewed::Renewed { .. }));
    let record = store.inspect(&next.key).await.unwrap().unwrap();
    assert_eq!(record.token.get(), turn.token.get() + 4);
    assert_busy(store, &rival(&holder)).await;
    // A late duplicate of the earlier holder's request is not granted.
    assert_eq!(store.acquire_one(&holder).await.unwrap(), Acquired::Spent);

    // A lease that is short enough to wait for could expire during the checks above.
    let brief = bench.short_lease("like any other");
    enqueue(store, &brief, &watch).await;
    store.release_one(&next, None).await.unwrap();
    assert_eq!(next_queue_grant(&mut watch).await.owner, brief.owner);
    wait_until_free(store, &brief.key).await;
    assert_eq!(store.acquire_one(&brief).await.unwrap(), Acquired::Spent);
}

pub(super) async fn a_kept_key_goes_to_nobody<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let watch = store.watch().unwrap();
    let holder = bench.lease("kept");
    must_acquire(store, &holder).await;
    let next = rival(&holder);
    enqueue(store, &next, &watch).await;
    store.release_one(&holder, Some(LONG_TTL)).await.unwrap();
    assert!(!is_held(store, &holder.key).await);
    assert_busy(store, &rival(&holder)).await;
}

pub(super) async fn a_waiter_for_several_keys_gets_its_chance<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let watch = store.watch().unwrap();
    let holder = bench.lease("several");
    must_acquire(store, &holder).await;
    enqueue(store, &rival(&holder), &watch).await;
    let several = [rival(&holder), rival(&bench.lease("several, and another"))]
        .map(|lease| Lease { waits: LONG_TTL, ..lease });
    store.acquire_many(&several).await.unwrap();
    store.release_one(&holder, None).await.unwrap();
    let response = store.acquire_many(&several).await.unwrap();
    assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
}

pub(super) async fn a_holder_hears_that_others_wait<S: Store>(bench: &Bench<S>) {
    let (store, other) = (&*bench.store, bench.new_handle().await);
    let mut watch = store.watch().unwrap();
    // This must also work for a waiter with another watch on the same handle.
    for (name, from) in [("wanted", &other), ("wanted here", store)] {
        let others = from.watch().unwrap();
        // A holder that hands off its lease requests a block of tokens while it waits.
        let mut holder = bench.lease(name);
        must_acquire(store, &holder).await;
        let next = Lease { tokens: 9, ..rival(&holder) };
        enqueue(store, &next, &watch).await;
        store.release_one(&holder, None).await.unwrap();
        next_queue_grant(&mut watch).await;
        holder = rival(&holder);
        enqueue(from, &holder, &others).await;
        let wanted =
            async { while !matches!(watch.next().await, Some(Wake::Wanted(key)) if key == holder.key) {} };
        tokio::time::timeout(WAIT_TIMEOUT, wanted).await.expect("the watch should report the waiter");
    }
}

pub(super) async fn a_waiter_without_a_watch_has_no_place<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let _watch = store.watch().unwrap();
    let holder = bench.lease("not told");
    must_acquire(store, &holder).await;
    let response = store.join(&rival(&holder), Waiting::new(0, Moment::now(), LONG_TTL)).await.unwrap();
    assert!(matches!(response, Acquired::Taken { queued: false, .. }), "{response:?}");
    store.release_one(&holder, None).await.unwrap();
    must_acquire(store, &rival(&holder)).await;
}

pub(super) async fn a_turn_that_nobody_hears_of_goes_back<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    // With another watch open, the store keeps listening.
    let _other = store.watch().unwrap();
    for notified_first in [false, true] {
        let mut watch = Some(store.watch().unwrap());
        let holder = bench.lease(if notified_first { "told and gone" } else { "gone" });
        must_acquire(store, &holder).await;
        enqueue(store, &rival(&holder), watch.as_ref().unwrap()).await;
        if !notified_first {
            watch = None;
        }
        store.release_one(&holder, None).await.unwrap();
        drop(watch);
        wait_until_free(store, &holder.key).await;
    }
}
