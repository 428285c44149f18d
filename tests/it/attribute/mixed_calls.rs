//! Plain and async functions that lock the same key on one thread.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use lockattr::{LockError, Locker, distributed_lock};
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use crate::support::run;

/// Times out before a stalled task's lease, or its entry in the local queue, would expire.
#[distributed_lock(key = key, locker = locks, wait = 8, held = held)]
pub(crate) fn plain(locks: &Locker, key: &str) -> Result<u64, LockError> {
    Ok(held.token().get())
}

#[distributed_lock(key = key, locker = locks, wait = "forever")]
pub(crate) fn forever(locks: &Locker, key: &str) -> Result<(), LockError> {
    Ok(())
}

#[distributed_lock(key = key, locker = locks, wait = "forever", held = held)]
pub(crate) async fn task(locks: Locker, key: &str, body: impl Future) -> Result<u64, LockError> {
    body.await;
    Ok(held.token().get())
}

/// Spawns a task that runs `body` under the lock, and waits until it has the lock.
pub(crate) async fn spawn_holder(
    locks: &Locker,
    key: &'static str,
    body: impl Future<Output = ()> + Send + 'static,
) {
    let (entered, has_entered) = oneshot::channel();
    tokio::spawn(task(locks.clone(), key, async {
        entered.send(()).unwrap();
        body.await;
    }));
    has_entered.await.unwrap();
}

pub(crate) async fn poll_once<F: Future>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_pending())).await);
    future
}

#[track_caller]
pub(crate) fn assert_deadlock(error: &LockError) {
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

pub(crate) fn single_threaded_runtimes_do_not_deadlock(url: &str) {
    let locks = Locker::connect_blocking(url).unwrap().prefix(&uuid::Uuid::new_v4().to_string()).unwrap();
    let one_worker = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let spawned = one_worker.spawn(mix_blocking_and_async_calls(locks.clone(), "worker"));
    run(mix_blocking_and_async_calls(locks, "current"));
    run(spawned).unwrap();
}
