//! The locks do not depend on the application's runtime.

use std::sync::mpsc::{Sender, channel};
use std::time::Duration;

use lockattr::store::custom::{Acquired, Released, Renewed, Store};
use lockattr::{LockError, Locker};
use lockattr_runtime::store::StoreExt as _;
use tokio::runtime::{Builder, Runtime};

use super::server::Server;
use crate::stores::common::{self, TTL, lease};

fn runtime(threads: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap()
}

/// Runs `work` on one of the runtime's own threads.
fn run_on<T: Send + 'static>(runtime: &Runtime, work: impl Future<Output = T> + Send + 'static) -> T {
    runtime.block_on(runtime.spawn(work)).unwrap()
}

/// Blocks a worker of `runtime` until the returned sender is used or dropped. Sending fails if that took too long.
fn block_worker(runtime: &Runtime) -> Sender<()> {
    let (blocks, is_blocked) = channel();
    let (unblock, is_unblocked) = channel();
    runtime.spawn(async move {
        blocks.send(()).unwrap();
        is_unblocked.recv_timeout(TTL / 2).ok();
    });
    is_blocked.recv().unwrap();
    unblock
}

/// The server's number of connections, excluding the one that sends this command.
fn connections(server: &Server) -> usize {
    server.query::<String>(&["CLIENT", "LIST"]).lines().count() - 1
}

#[test]
fn runtimes_share_one_connection_that_outlives_them() {
    let server = Server::start(&[]);
    let (first, second) = (runtime(2), runtime(2));
    let store = first.block_on(server.store());
    let job = lease("job");
    for runtime in [&first, &second] {
        let (store, job) = (store.clone(), job.clone());
        let acquired = run_on(runtime, async move { store.acquire_one(&job).await.unwrap() });
        assert!(matches!(acquired, Acquired::Granted { .. }));
    }
    assert_eq!(connections(&server), 1);
    drop(first);
    second.block_on(async {
        assert!(matches!(store.renew(&job).await.unwrap(), Renewed::Renewed { .. }));
    });
    drop(second);
    runtime(1).block_on(async {
        assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
    });
}

#[test]
fn a_blocked_runtime_loses_no_lock() {
    let server = Server::start(&[]);
    let runtime = runtime(1);
    let locker = Locker::new(runtime.block_on(server.store()));
    let work = async move {
        drop(locker.lock("warm").acquire().await?);
        let guard = locker.lock("job").expires(Duration::from_secs(2)).acquire().await?;
        std::thread::sleep(Duration::from_secs(3));
        guard.check()?;
        guard.release().await
    };
    let done: Result<(), LockError> = run_on(&runtime, work);
    done.unwrap();
}

#[test]
fn a_blocked_worker_does_not_delay_a_release_in_block_on() {
    let server = Server::start(&[]);
    let runtime = runtime(1);
    let locker = Locker::new(runtime.block_on(server.store()));
    drop(run_on(&runtime, locker.lock("warm").acquire()));
    let guard = run_on(&runtime, locker.lock("job").acquire()).unwrap();
    let unblock = block_worker(&runtime);
    runtime.block_on(guard.release()).unwrap();
    unblock.send(()).expect("the release waited for the worker");
}

/// The waiter is granted the key while its runtime is blocked, so it cannot accept the grant.
#[test]
fn a_waiter_on_a_blocked_runtime_does_not_block_others() {
    let server = Server::start(&[]);
    let (blocked, other) = (runtime(1), runtime(2));
    let waiter = Locker::new(blocked.block_on(server.store()));
    drop(run_on(&blocked, waiter.lock("warm").acquire()));
    let locker = Locker::new(other.block_on(server.store()));
    let guard = other.block_on(locker.lock("job").acquire()).unwrap();
    let waiting = blocked.spawn(async move { waiter.lock("job").wait(TTL).acquire().await });
    let queue = || server.query::<Option<String>>(&["HGET", "lockattr:job", "queue"]);
    while queue().is_none_or(|queue| queue.is_empty()) {
        std::thread::sleep(Duration::from_millis(10));
    }
    let unblock = block_worker(&blocked);
    other.block_on(async {
        guard.release().await.unwrap();
        let guard = locker.lock("job").wait(TTL / 8).acquire().await.unwrap();
        guard.release().await.unwrap();
    });
    unblock.send(()).expect("the other caller waited for the blocked runtime");
    drop(blocked.block_on(waiting).unwrap().unwrap());
}

/// The release is sent in the background, and the next request may overtake it.
#[test]
fn a_key_can_be_acquired_at_once_after_its_guard_or_call_is_dropped() {
    let server = Server::start(&[]);
    let runtime = runtime(2);
    let locker = Locker::new(runtime.block_on(server.store()));
    let work = async move {
        // One call site, whose short usual hold lets the key settle briefly.
        let request = locker.lock("job");
        for _ in 0..200 {
            drop(request.clone().acquire().await?);
            let call = request.clone().run(async |_| std::future::pending::<()>().await);
            tokio::time::timeout(Duration::from_millis(2), call).await.unwrap_err();
        }
        Ok(())
    };
    let done: Result<(), LockError> = run_on(&runtime, work);
    done.unwrap();
}

#[test]
fn a_runtime_needs_no_io_driver() {
    let server = Server::start(&[]);
    let without_io = Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    let store = without_io.block_on(server.store());
    without_io.block_on(common::one_connection_is_enough(&store, 8));
}
