//! Wakeups: a missed one only costs time, but a store that supports them must send them.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::child::{self, ChildProcess};
use super::fixture::{Bench, POLL_INTERVAL, WAIT_TIMEOUT, eventually, is_held, must_acquire, rival};
use crate::lease::{Acquired, FencingToken, Forced, Lease, Mode, Released, Waiting};
use crate::store::{FaultStore, Faults, Feature, Store, StoreExt as _, Verb, Wake};
use crate::time::Moment;
use crate::{Guard, Locker, SimMachine, Wait};

const LONG_TTL: Duration = Duration::from_secs(600);
/// How often a waiter must be woken. Once is not enough, because a new watch always wakes it in case it missed
/// something.
const ROUNDS: usize = 4;

/// Frees a key that another handle is waiting for, until that handle's watch reports it. This repeats because the watch
/// may not be listening at first. The waiter is not queued, and the leases are copies of `like`.
async fn assert_notified<S: Store>(
    bench: &Bench<S>,
    like: &Lease,
    take: impl AsyncFn(&Lease) -> FencingToken,
    free: impl AsyncFn(&Lease, FencingToken),
) {
    let other = bench.new_handle().await;
    let mut watch =
        other.watch().expect("`watch` returned `None` although the store supports `Feature::Watch`");
    let freed = Wake::Freed(Arc::clone(&like.key));
    let mut notified =
        async || while watch.next().await.expect("the watch ended while its store was alive") != freed {};
    eventually("a notification", async || {
        let lease = rival(like);
        let token = take(&lease).await;
        let waiting = Waiting::new(0, Moment::now(), WAIT_TIMEOUT);
        let response = other.join(&rival(&lease), waiting).await.unwrap();
        assert!(matches!(response, Acquired::Taken { .. }), "{response:?}");
        free(&lease, token).await;
        timeout(POLL_INTERVAL * 10, notified()).await.ok()
    })
    .await;
}

pub(super) async fn a_release_is_hinted<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let release = async |lease: &Lease, _| {
        assert_eq!(store.release_one(lease, None).await.unwrap(), Released::Released);
    };
    assert_notified(bench, &bench.lease("hinted"), async |lease| must_acquire(store, lease).await, release)
        .await;
}

pub(super) async fn a_forced_release_is_hinted<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let force = async |lease: &Lease, token| {
        assert_eq!(store.force_release(&lease.key, token).await.unwrap(), Forced::Released);
    };
    assert_notified(bench, &bench.lease("hinted"), async |lease| must_acquire(store, lease).await, force)
        .await;
}

pub(super) async fn each_of_several_keys_is_hinted<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let both = |lease: &Lease| ["a", "b"].map(|name| Lease { key: bench.key(name), ..lease.clone() });
    for name in ["a", "b"] {
        let take = async |lease: &Lease| match store.acquire_many(&both(lease)).await.unwrap() {
            Acquired::Granted { token, .. } => token,
            other => panic!("expected both keys to be granted, got {other:?}"),
        };
        let release = async |lease: &Lease, _| {
            assert_eq!(store.release_many(&both(lease), None).await.unwrap(), Released::Released);
        };
        assert_notified(bench, &bench.lease(name), take, release).await;
    }
}

pub(super) async fn a_permit_that_comes_back_is_hinted<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let two = Lease { mode: Mode::Permits(NonZeroU32::new(2).unwrap()), ..bench.lease("hinted") };
    must_acquire(store, &two).await;
    let release = async |lease: &Lease, _| {
        assert_eq!(store.release_one(lease, None).await.unwrap(), Released::Released);
    };
    assert_notified(bench, &two, async |lease| must_acquire(store, lease).await, release).await;
}

/// A locker whose clock is stopped: it makes one attempt, and retries only after a wakeup.
async fn frozen_locker<S: Store>(bench: &Bench<S>) -> (Locker, Faults) {
    let machine = SimMachine::new(1);
    machine.drift(-1_000_000);
    let store = FaultStore::new(bench.new_handle().await);
    let faults = store.faults();
    (Locker::simulated(store, &machine).prefix(&bench.prefix).unwrap(), faults)
}

/// Acquires the key without joining its waitlist. An entry that is removed late would keep a [`frozen_locker`] waiting.
async fn hold(locker: &Locker) -> Guard {
    eventually("the key", async || locker.lock("k").expires(LONG_TTL).acquire().await.ok()).await
}

/// Waits for the key, which `free` releases after the first request. Also returns whether a wakeup was needed: the wait
/// took more than one request, or the store grants from its queue.
async fn acquire_after_wakeup(
    locker: &Locker,
    faults: &Faults,
    free: impl Future<Output = ()>,
) -> (Guard, bool) {
    // No notification announces that the previous round's waitlist entry has been removed.
    locker.inner.wait_client.wait_until_entries_removed().await;
    // A waiter that expects contention starts with the waitlist, whose requests count as `Inspect`.
    let requests = || faults.calls(Verb::Acquire) + faults.calls(Verb::Inspect);
    let before = requests();
    let has_requested = async || (requests() > before).then_some(());
    let (guard, while_held) = tokio::join!(
        async {
            let waiting = locker.lock("k").expires(LONG_TTL).wait(Wait::Forever).acquire();
            timeout(WAIT_TIMEOUT, waiting).await.expect("a notification should wake the waiter").unwrap()
        },
        async {
            eventually("the waiter's request", has_requested).await;
            // The request has usually found the key held by now. If not, the round does not count.
            tokio::time::sleep(POLL_INTERVAL).await;
            let while_held = requests();
            free.await;
            while_held
        }
    );
    let has_queue = locker.inner.store.supports(Feature::Queue);
    (guard, has_queue || requests() > while_held)
}

pub(super) async fn a_waiter_that_never_asks_again_is_woken<S: Store>(bench: &Bench<S>) {
    let holder = Locker::new(bench.new_handle().await).prefix(&bench.prefix).unwrap();
    let (waiter, faults) = frozen_locker(bench).await;
    let mut rounds = 0;
    while rounds < ROUNDS {
        let held = hold(&holder).await;
        let (guard, was_woken) =
            acquire_after_wakeup(&waiter, &faults, async { held.release().await.unwrap() }).await;
        guard.release().await.unwrap();
        rounds += usize::from(was_woken);
    }
}

/// The other process releases the key whenever "go" is held, and reacquires it when "go" is free.
pub(super) async fn a_waiter_is_woken_by_another_process<S: Store>(bench: &Bench<S>) {
    let locker = Locker::new(bench.new_handle().await).prefix(&bench.prefix).unwrap();
    let until = async |name: &str, held: bool| {
        let key = bench.key(name);
        eventually("the other process", async || (is_held(&*bench.store, &key).await == held).then_some(()))
            .await;
    };
    if child::prefix().is_some() {
        loop {
            let guard = hold(&locker).await;
            until("go", true).await;
            guard.release().await.unwrap();
            until("go", false).await;
        }
    }
    let (waiter, faults) = frozen_locker(bench).await;
    let _other = ChildProcess::spawn(bench);
    let mut rounds = 0;
    while rounds < ROUNDS {
        until("k", true).await;
        let go = locker.lock("go").expires(LONG_TTL);
        let mut go_guard = None;
        let (guard, was_woken) =
            acquire_after_wakeup(&waiter, &faults, async { go_guard = Some(go.acquire().await.unwrap()) })
                .await;
        guard.release().await.unwrap();
        drop(go_guard);
        rounds += usize::from(was_woken);
    }
}
