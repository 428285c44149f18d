//! Real threads and the real keeper, with runtimes that are blocked, have ended, or do not exist.

use std::time::Instant;

use tokio::runtime::{Builder, Runtime};

use super::*;

fn two_real_lockers() -> (Locker, Locker) {
    let store = MemoryStore::new();
    (Locker::new(store.clone()), Locker::new(store))
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Waits until another program gets the key, for much longer than that should take.
fn assert_key_becomes_free(other: &Locker) {
    let runtime = runtime();
    let got = runtime.block_on(other.lock("k").wait(20 * SECOND).acquire());
    runtime.block_on(got.expect("it is freed").release()).expect("it was ours");
}

#[test]
fn a_guard_dropped_with_its_runtime_releases_the_key() {
    let (locker, other) = two_real_lockers();
    let runtime = runtime();
    let guard = runtime.block_on(locker.lock("k").acquire()).expect("it is free");
    runtime.spawn(async move {
        guard.lost().await;
        drop(guard);
    });
    runtime.block_on(tokio::task::yield_now());
    drop(runtime);
    assert_key_becomes_free(&other);
}

#[test]
fn a_guard_dropped_without_a_runtime_frees_the_key() {
    let (locker, other) = two_real_lockers();
    let guard = runtime().block_on(locker.lock("k").acquire()).expect("it is free");
    // The guard's runtime is gone, and the thread that drops it has none.
    std::thread::spawn(move || drop(guard)).join().expect("dropping never panics");
    assert_key_becomes_free(&other);
}

#[test]
fn a_request_dropped_with_its_runtime_leaks_nothing() {
    let (locker, other) = two_real_lockers();
    let runtime = runtime();
    let guard = runtime.block_on(locker.lock("k").acquire()).expect("it is free");
    runtime.spawn(locker.lock("k").wait(Wait::Forever).run(async |_| std::future::pending::<()>().await));
    runtime.block_on(tokio::task::yield_now());
    drop(runtime);
    drop(guard);
    assert_key_becomes_free(&other);
    assert_eq!(locker.inner.wait_queues.waiter_count(), 0);
}

#[test]
fn a_body_that_blocks_its_thread_for_longer_than_its_lease_keeps_its_lock() {
    let (locker, other) = two_real_lockers();
    let ran = runtime().block_on(locker.lock("k").expires(6 * SECOND).run(async |held| {
        let started = Instant::now();
        let rival = std::thread::spawn(move || {
            let waited = runtime().block_on(other.lock("k").wait(8 * SECOND).acquire());
            waited.expect_err("it is held all the while").is_busy()
        });
        // This blocks the thread for as long as the other one waits.
        let was_busy = rival.join().expect("no panic");
        held.check().map(|()| (was_busy, started.elapsed()))
    }));
    let (was_busy, lasted) = ran.expect("it is free").expect("it is held");
    assert!(was_busy && lasted >= 8 * SECOND, "{lasted:?}");
}
