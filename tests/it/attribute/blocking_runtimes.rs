//! A locked plain `fn` that blocks a thread on which async users of the same key run.

use std::future::pending;
use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::{Fault, FaultStore, MemoryStore, Verb};
use lockattr::{LockError, Locker};

use super::mixed_calls::{
    assert_deadlock, forever, plain, poll_once, single_threaded_runtimes_do_not_deadlock, spawn_holder,
};
use crate::support::run;

#[test]
fn single_threaded_runtimes_do_not_deadlock_on_memory() {
    single_threaded_runtimes_do_not_deadlock("memory:");
}

#[tokio::test]
async fn a_grant_that_a_stalled_task_has_not_seen_is_withdrawn() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().once(Verb::Acquire, Fault::LateAnswer(Duration::from_millis(50)));
    let locks = Locker::new(store);
    let stalled = poll_once(locks.lock("k").acquire()).await;
    assert!(matches!(locks.inspect("k").await.unwrap().unwrap().state, RecordState::Held { .. }));
    let token = plain(&locks, "k").unwrap();
    assert!(stalled.await.unwrap().token().get() > token, "the withdrawn lease must not be used");
}

#[tokio::test]
async fn waiting_forever_for_a_guard_on_the_blocked_runtime_fails() {
    let locks = Locker::new(MemoryStore::new());
    let _guard = locks.lock("k").acquire().await.unwrap();
    assert_deadlock(&forever(&locks, "k").unwrap_err());
}

#[tokio::test]
async fn a_finite_wait_for_a_stalled_holder_ends_in_busy() {
    let locks = Locker::new(MemoryStore::new());
    spawn_holder(&locks, "k", pending()).await;
    // Longer than a deadlock takes to detect.
    let error = locks.lock("k").wait(Duration::from_millis(1500)).acquire_blocking().unwrap_err();
    assert!(matches!(error, LockError::Busy { .. }), "{error}");
}

#[test]
fn two_threads_do_not_wait_for_each_others_tasks() {
    let (locks, barrier) = (Locker::new(MemoryStore::new()), Arc::new(Barrier::new(2)));
    let threads = [("a", "b"), ("b", "a")].map(|(own, other)| {
        let (locks, barrier) = (locks.clone(), Arc::clone(&barrier));
        thread::spawn(move || {
            run(async {
                spawn_holder(&locks, own, pending()).await;
                barrier.wait();
                forever(&locks, other)
            })
        })
    });
    let [one, other] = threads.map(|thread| thread.join().unwrap());
    assert_deadlock(&one.and(other).unwrap_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_holder_that_another_worker_can_run_is_waited_for() {
    let locks = Locker::new(MemoryStore::new());
    let caller = tokio::spawn(async move {
        // Longer than a deadlock takes to detect.
        spawn_holder(&locks, "k", tokio::time::sleep(Duration::from_millis(1300))).await;
        forever(&locks, "k")
    });
    caller.await.unwrap().unwrap();
}
