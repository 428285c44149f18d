//! A tokio runtime of several threads has a connection of its own to Redis. It saves time, and the locks depend on it in
//! nothing.

use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use lockattr::lease::{Acquired, Released, Renewed};
use lockattr::store::Store;
use lockattr::{LockError, Locker};
use tokio::runtime::{Builder, Runtime};

use super::server::Server;
use crate::stores::common::{self, TTL, lease};

fn runtime(threads: usize) -> Runtime {
    Builder::new_multi_thread().worker_threads(threads).enable_all().build().unwrap()
}

/// Runs `work` on one of the runtime's own threads. Only these use the connection of their runtime.
fn on<T: Send + 'static>(runtime: &Runtime, work: impl Future<Output = T> + Send + 'static) -> T {
    runtime.block_on(runtime.spawn(work)).unwrap()
}

/// How many connections the server has, without the one that asks.
fn connections(server: &Server) -> usize {
    server.ask::<String>(&["CLIENT", "LIST"]).lines().count() - 1
}

/// Waits until there are this many connections.
fn until(server: &Server, count: usize) {
    for _ in 0..1_000 {
        if connections(server) == count {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("there are {} connections, not {count}", connections(server));
}

#[test]
fn the_connection_of_a_runtime_ends_with_it_and_the_locks_go_on() {
    let server = Server::start(&[]);
    let (first, second) = (runtime(2), runtime(2));
    let store = first.block_on(server.store());
    let job = lease("job");
    for runtime in [&first, &second] {
        let (store, job) = (store.clone(), job.clone());
        let acquired = on(runtime, async move { store.acquire(&job).await.unwrap() });
        assert!(matches!(acquired, Acquired::Granted { .. }));
    }
    until(&server, 3);
    drop(first);
    until(&server, 2);
    second.block_on(async {
        assert!(matches!(store.renew(&job).await.unwrap(), Renewed::Renewed { .. }));
    });
    drop(second);
    until(&server, 1);
    runtime(1).block_on(async {
        assert_eq!(store.release(&job, None).await.unwrap(), Released::Released);
    });
}

#[test]
fn a_blocked_runtime_loses_no_lock() {
    let server = Server::start(&[]);
    let runtime = runtime(1);
    let locker = Locker::new(runtime.block_on(server.store()));
    let work = async move {
        drop(locker.lock("warm").acquire().await?);
        let guard = locker.lock("job").expires(Duration::from_secs(1)).acquire().await?;
        std::thread::sleep(Duration::from_secs(3));
        guard.check()?;
        guard.release().await
    };
    let done: Result<(), LockError> = on(&runtime, work);
    done.unwrap();
}

#[test]
fn a_blocked_runtime_holds_up_no_release_of_its_main_task() {
    let server = Server::start(&[]);
    let runtime = runtime(1);
    let locker = Locker::new(runtime.block_on(server.store()));
    drop(on(&runtime, locker.lock("warm").acquire()));
    until(&server, 2);
    let guard = on(&runtime, locker.lock("job").acquire()).unwrap();
    let (blocks, is_blocked) = channel();
    runtime.spawn(async move {
        blocks.send(()).unwrap();
        std::thread::sleep(Duration::from_secs(4));
    });
    is_blocked.recv().unwrap();
    let started = Instant::now();
    runtime.block_on(guard.release()).unwrap();
    assert!(started.elapsed() < Duration::from_secs(2));
}

#[test]
fn tasks_outside_the_workers_do_not_wait_for_a_blocked_worker() {
    let server = Server::start(&[]);
    let runtime = runtime(1);
    let locker = Locker::new(runtime.block_on(server.store()));
    let cycle = || {
        let request = locker.lock("job");
        async move { request.acquire().await?.release().await }
    };
    let started = Instant::now();
    while connection_in_use(&server).is_none() {
        on(&runtime, cycle()).unwrap();
        assert!(started.elapsed() < TTL, "the runtime has no connection of its own");
    }
    let ((blocks, is_blocked), (unblock, unblocked)) = (channel(), channel());
    let worker = runtime.spawn(async move {
        blocks.send(()).unwrap();
        unblocked.recv_timeout(TTL)
    });
    is_blocked.recv().unwrap();

    let (handle, work) = (runtime.handle().clone(), cycle());
    runtime.block_on(runtime.spawn_blocking(move || handle.block_on(work))).unwrap().unwrap();
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, local.spawn_local(cycle())).unwrap().unwrap();
    unblock.send(()).expect("the worker is still blocked");
    runtime.block_on(worker).unwrap().unwrap();
}

/// The waiter's turn comes while nothing on its runtime can hear of it.
#[test]
fn a_blocked_runtime_keeps_no_key_from_others() {
    let server = Server::start(&[]);
    let (blocked, other) = (runtime(1), runtime(2));
    let waiter = Locker::new(blocked.block_on(server.store()));
    drop(on(&blocked, waiter.lock("warm").acquire()));
    until(&server, 2);
    let locker = Locker::new(other.block_on(server.store()));
    let guard = other.block_on(locker.lock("job").acquire()).unwrap();
    let waiting = blocked.spawn(async move { waiter.lock("job").wait(TTL).acquire().await });
    let queue = || server.ask::<Option<String>>(&["HGET", "lockattr:job", "queue"]);
    while queue().is_none_or(|queue| queue.is_empty()) {
        std::thread::sleep(Duration::from_millis(10));
    }
    let (blocks, is_blocked) = channel();
    blocked.spawn(async move {
        blocks.send(()).unwrap();
        std::thread::sleep(Duration::from_secs(4));
    });
    is_blocked.recv().unwrap();
    other.block_on(async {
        guard.release().await.unwrap();
        let guard = locker.lock("job").wait(Duration::from_secs(2)).acquire().await.unwrap();
        guard.release().await.unwrap();
    });
    drop(blocked.block_on(waiting).unwrap().unwrap());
}

/// The release goes over the connection of the process, and the next request may overtake it.
#[test]
fn a_key_can_be_had_at_once_after_its_guard_or_its_call_was_dropped() {
    let server = Server::start(&[]);
    let runtime = runtime(2);
    let locker = Locker::new(runtime.block_on(server.store()));
    let work = async move {
        for _ in 0..200 {
            drop(locker.lock("job").acquire().await?);
            let call = locker.lock("job").run(async |_| std::future::pending::<()>().await);
            tokio::time::timeout(Duration::from_millis(2), call).await.unwrap_err();
        }
        Ok(())
    };
    let done: Result<(), LockError> = on(&runtime, work);
    done.unwrap();
}

#[test]
fn a_runtime_whose_connection_is_killed_gets_another() {
    let server = Server::start(&[]);
    let runtime = runtime(2);
    let locker = Locker::new(runtime.block_on(server.store()));
    let lock = || drop(on(&runtime, locker.lock("job").wait(TTL).acquire()).unwrap());
    for _ in 0..3 {
        let started = Instant::now();
        let connection = loop {
            lock();
            if let Some(connection) = connection_in_use(&server) {
                break connection;
            }
            assert!(started.elapsed() < TTL, "the runtime has no connection of its own");
        };
        server.tell(&["CLIENT", "KILL", "ID", &connection]);
        lock();
    }
}

/// The number of a connection that has sent a script and hears only of its own turns, unlike that of the process.
fn connection_in_use(server: &Server) -> Option<String> {
    let list: String = server.ask(&["CLIENT", "LIST"]);
    let line = list.lines().find(|line| line.contains(" sub=1 ") && line.contains(" cmd=evalsha "))?;
    Some(line.strip_prefix("id=")?.split(' ').next()?.to_owned())
}

#[test]
fn without_a_connection_for_it_a_runtime_uses_that_of_the_process() {
    let server = Server::start(&[]);
    let runtime = runtime(2);
    let store = runtime.block_on(server.store());
    server.tell(&["CONFIG", "SET", "maxclients", "1"]);
    runtime.block_on(common::one_connection_is_enough(&store, 8));

    let server = Server::start(&[]);
    let without_io = Builder::new_multi_thread().worker_threads(1).enable_time().build().unwrap();
    let store = without_io.block_on(server.store());
    without_io.block_on(common::one_connection_is_enough(&store, 8));
}
