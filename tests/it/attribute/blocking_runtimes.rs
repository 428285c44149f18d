//! A locked plain `fn` that blocks a thread on which async users of the same key run.

use std::future::{pending, poll_fn};
use std::pin::Pin;
use std::sync::{Arc, Barrier};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use lockattr::lease::RecordState;
use lockattr::store::{Fault, FaultStore, MemoryStore, Verb};
use lockattr::{LockError, Locker, distributed_lock};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::support::run;

/// Times out before a stalled task's lease, or its entry in the local queue, would expire.
#[distributed_lock(key = key, locker = locks, wait = 8, held = held)]
fn plain(locks: &Locker, key: &str) -> Result<u64, LockError> {
    Ok(held.token().get())
}

#[distributed_lock(key = key, locker = locks, wait = "forever")]
fn forever(locks: &Locker, key: &str) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = key, locker = locks, wait = "forever", held = held)]
async fn task(locks: Locker, key: &str, body: impl Future) -> Result<u64, LockError> {
    body.await;
    Ok(held.token().get())
}

/// Spawns a task that runs `body` under the lock, and waits until it has the lock.
async fn spawn_holder(locks: &Locker, key: &'static str, body: impl Future<Output = ()> + Send + 'static) {
    let (entered, has_entered) = oneshot::channel();
    tokio::spawn(task(locks.clone(), key, async {
        entered.send(()).unwrap();
        body.await;
    }));
    has_entered.await.unwrap();
}

async fn poll_once<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_pending())).await);
    future
}

#[track_caller]
fn assert_deadlock(error: &LockError) {
    assert!(
        matches!(error, LockError::Setup { .. }) && error.to_string().contains("spawn_blocking"),
        "{error}"
    );
}

async fn mix_blocking_and_async_calls(locks: Locker, key: &'static str) {
    let guard = locks.lock(key).acquire().await.unwrap();
    let ahead = poll_once(task(locks.clone(), key, async {})).await;
    drop(guard);
    let token = plain(&locks, key).unwrap();
    assert!(ahead.await.unwrap() > token);

    let (finish, finished) = oneshot::channel();
    spawn_holder(&locks, key, async { finished.await.unwrap() }).await;
    assert_deadlock(&forever(&locks, key).unwrap_err());
    finish.send(()).unwrap();
    task(locks.clone(), key, async {}).await.unwrap();

    let mut release = Box::pin(locks.lock(key).acquire().await.unwrap().release());
    let first_poll = poll_fn(|cx| Poll::Ready(release.as_mut().poll(cx))).await;
    // On Redis, the release is now queued on a connection that this thread drives.
    plain(&locks, key).unwrap();
    match first_poll {
        Poll::Ready(released) => released.unwrap(),
        Poll::Pending => release.await.unwrap(),
    }
}

fn single_threaded_runtimes_do_not_deadlock(url: &str) {
    let locks = Locker::connect_blocking(url).unwrap().prefix(&uuid::Uuid::new_v4().to_string()).unwrap();
    let one_worker = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let spawned = one_worker.spawn(mix_blocking_and_async_calls(locks.clone(), "worker"));
    run(mix_blocking_and_async_calls(locks, "current"));
    run(spawned).unwrap();
}

#[test]
fn single_threaded_runtimes_do_not_deadlock_on_memory() {
    single_threaded_runtimes_do_not_deadlock("memory:");
}

#[cfg(all(unix, feature = "redis"))]
#[test]
fn single_threaded_runtimes_do_not_deadlock_on_redis() {
    let server = crate::stores::redis::server::Server::start(&[]);
    single_threaded_runtimes_do_not_deadlock(&server.url());
}

#[cfg(all(unix, feature = "postgres"))]
#[test]
fn single_threaded_runtimes_do_not_deadlock_on_postgres() {
    let server = crate::stores::postgres::server::Server::start(&[]);
    run(server.store());
    single_threaded_runtimes_do_not_deadlock(&server.url());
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
