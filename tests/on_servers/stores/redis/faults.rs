//! Redis servers and connections that fail. The store reports whether a request certainly had no effect, and recovers
//! afterwards.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};
use std::time::{Duration, Instant};

use lockattr::lease::RecordState;
use lockattr::store::custom::{Acquired, Moment, Released, Renewed, Store, Waiting};
use lockattr::store::{Fault, FaultStore, RedisStore, Verb};
use lockattr::{FencingToken, LockError, Locker};
use lockattr_runtime::store::StoreExt as _;

use super::server::{Server, lease};
use crate::servers::free_port;
use crate::stores::common::{self, TTL, error_cause, eventually, must_acquire};

/// A monitoring client that subscribes to all channels must not make a disconnected waiter look alive.
#[tokio::test]
async fn a_disconnected_waiter_is_not_granted_the_key() {
    let server = Server::start(&[]);
    let client = server.client();
    let mut monitor = client.get_connection().unwrap();
    let mut monitor = monitor.as_pubsub();
    monitor.psubscribe("*").unwrap();
    let (store, gone) = (server.store().await, server.store().await);
    let job = lease("job");
    must_acquire(&store, &job).await;
    let watch = gone.watch().unwrap();
    let (waiter, waiting) = (lease("job"), Waiting::new(watch.number(), Moment::now(), TTL));
    while !matches!(gone.join(&waiter, waiting).await.unwrap(), Acquired::Taken { queued: true, .. }) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let connections = || server.query::<String>(&["CLIENT", "LIST"]).lines().count();
    let before = connections();
    drop((watch, gone));
    while connections() == before {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    store.release_one(&job, None).await.unwrap();
    must_acquire(&store, &lease("job")).await;
}

#[tokio::test]
async fn renewal_and_release_work_at_the_connection_limit() {
    let server = Server::start(&[]);
    let store = server.store().await;
    server.execute(&["CONFIG", "SET", "maxclients", "1"]);
    common::one_connection_is_enough(&store, 8).await;
    assert!(server.try_execute(&["PING"]).is_err());
}

/// Redis remembers the last two owners of a key. After two more holders, a late request looks like a new owner's.
#[tokio::test]
async fn a_grant_to_a_late_abandoned_request_is_released() {
    let server = Server::start(&[]);
    let late = FaultStore::new(server.store().await);
    late.faults().once(Verb::Acquire, Fault::LateRequest(Duration::from_secs(3)));
    let lockers = [Locker::new(late), Locker::new(server.store().await), Locker::new(server.store().await)];
    let mut last = FencingToken::new(0);
    for locker in &lockers {
        // A short wait, so that the first attempt times out after a second.
        let request = locker.lock("job").expires(TTL).wait(Duration::from_millis(10));
        let guard = request.acquire().await.unwrap();
        last = guard.token();
        guard.release().await.unwrap();
    }
    let record = async || lockers[1].inspect("job").await.unwrap().unwrap();
    let started = Instant::now();
    while record().await.token == last {
        assert!(started.elapsed() < Duration::from_secs(20), "the request never arrives");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let arrived = Instant::now();
    while record().await.state != RecordState::Free {
        assert!(arrived.elapsed() < TTL / 6, "nobody releases it");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn scripts_are_reloaded_after_script_flush() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let (one, other) = (lease("one"), lease("other"));
    for _ in 0..2 {
        server.execute(&["SCRIPT", "FLUSH"]);
        let token = must_acquire(&store, &one).await;
        server.execute(&["SCRIPT", "FLUSH"]);
        assert!(matches!(store.renew(&one).await, Ok(Renewed::Renewed { .. })));
        server.execute(&["SCRIPT", "FLUSH"]);
        assert_eq!(store.inspect(&one.key).await.unwrap().unwrap().token, token);
        server.execute(&["SCRIPT", "FLUSH"]);
        store.force_release(&one.key, token).await.unwrap();
        must_acquire(&store, &other).await;
        server.execute(&["SCRIPT", "FLUSH"]);
        assert_eq!(store.release_one(&other, None).await.unwrap(), Released::Released);
        server.execute(&["SCRIPT", "FLUSH"]);
        assert_eq!(store.collect(Duration::ZERO, 10).await.unwrap(), 2);
    }
}

#[tokio::test]
async fn a_restart_without_persistence_loses_locks_but_tokens_still_increase() {
    let mut server = Server::start(&[]);
    let store = server.store().await;
    let (old, new) = (lease("job"), lease("job"));
    let token = must_acquire(&store, &old).await;
    server.kill();
    server.start_again();
    assert_eq!(eventually(async || store.renew(&old).await).await, Renewed::Lost);
    assert!(must_acquire(&store, &new).await > token);
    assert_ne!(store.release_one(&old, None).await.unwrap(), Released::Released);
    assert!(matches!(store.renew(&new).await, Ok(Renewed::Renewed { .. })));
}

#[tokio::test]
async fn a_restart_with_the_append_only_file_keeps_what_is_held() {
    let mut server = Server::start(&["--appendonly", "yes", "--appendfsync", "always"]);
    let store = server.store().await;
    let old = lease("job");
    let token = must_acquire(&store, &old).await;
    server.kill();
    server.start_again();
    let response = eventually(async || store.acquire_one(&lease("job")).await).await;
    assert!(matches!(response, Acquired::Taken { .. }), "{response:?}");
    assert!(matches!(store.renew(&old).await, Ok(Renewed::Renewed { .. })));
    assert_eq!(must_acquire(&store, &old).await, token);
}

#[tokio::test]
async fn without_a_server_a_request_fails_at_once_with_the_cause() {
    let port = free_port().unwrap();
    let url = format!("redis://:hunter2@127.0.0.1:{port}/3");
    let store = RedisStore::new(&redis::Client::open(url.as_str()).unwrap());
    let started = Instant::now();
    // So many that even a short pause before each adds up.
    for _ in 0..200 {
        let error = store.acquire_one(&lease("job")).await.unwrap_err();
        assert!(!error.is_unknown(), "nothing was sent");
        let why = error_cause(&error);
        assert!(why.contains("refused") && why.contains(&port.to_string()), "{why}");
        assert!(!why.contains("hunter2") && !format!("{error:?} {store:?}").contains("hunter2"));
    }
    assert!(started.elapsed() < Duration::from_secs(20), "{:?}", started.elapsed());

    let locker = Locker::new(store);
    let started = Instant::now();
    let error = locker.lock("job").wait(Duration::from_millis(500)).acquire().await.unwrap_err();
    assert!(matches!(error, LockError::Store { .. }) && error.to_string().contains("refused"), "{error}");
    assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
}

#[tokio::test]
async fn the_store_connects_to_a_server_that_starts_later() {
    let mut server = Server::start(&[]);
    let store = RedisStore::new(&server.client());
    server.kill();
    assert!(store.acquire_one(&lease("job")).await.is_err());
    server.start_again();
    let job = lease("job");
    eventually(async || store.acquire_one(&job).await).await;
    must_acquire(&store, &job).await;
}

#[tokio::test]
async fn a_stopped_server_costs_no_more_than_the_wait_and_leaves_nothing_held() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await);
    locker.lock("warm").acquire().await.unwrap().release().await.unwrap();
    server.pause();
    let started = Instant::now();
    let error = locker
        .lock("job")
        .expires(Duration::from_secs(3))
        .wait(Duration::from_secs(1))
        .acquire()
        .await
        .unwrap_err();
    assert!(matches!(error, LockError::Store { .. }), "{error}");
    assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
    server.resume();
    let guard = locker.lock("job").wait(Duration::from_secs(10)).acquire().await.unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn an_unresponsive_connection_is_replaced() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let job = lease("job");
    must_acquire(&store, &job).await;
    server.pause();
    let started = Instant::now();
    let response = tokio::time::timeout(TTL, store.renew(&job)).await;
    let error = response.expect("the request is given up").unwrap_err();
    let waited = started.elapsed();
    assert!(error.is_unknown(), "{error:?}");
    assert!((9..30).contains(&waited.as_secs()), "{waited:?}");
    server.resume();
    let renewed = eventually(async || store.renew(&job).await).await;
    assert!(matches!(renewed, Renewed::Renewed { .. }));
}

#[tokio::test]
async fn a_holder_keeps_its_lock_while_its_connections_are_killed() {
    let server = Server::start(&[]);
    let locker = Locker::new(server.store().await);
    let rival = Locker::new(server.store().await);
    let guard = locker.lock("job").expires(Duration::from_secs(2)).acquire().await.unwrap();
    for _ in 0..40 {
        server.execute(&["CLIENT", "KILL", "TYPE", "normal"]);
        tokio::time::sleep(Duration::from_millis(100)).await;
        if let Ok(other) = rival.lock("job").acquire_if_free().await {
            assert!(other.is_none(), "two callers hold the lock");
        }
    }
    assert!(guard.check().is_ok());
    guard.release().await.unwrap();
    drop(rival.lock("job").wait(Duration::from_secs(5)).acquire().await.unwrap());
}

#[tokio::test]
async fn retried_requests_succeed_while_connections_are_killed() {
    let server = Server::start(&[]);
    let store = server.store().await;

    let (progress, rounds) = mpsc::channel();
    let killing = tokio::task::spawn_blocking(move || {
        const STEP: Duration = Duration::from_millis(10);
        let mut pause = STEP;
        loop {
            server.execute(&["CLIENT", "KILL", "TYPE", "normal"]);
            std::thread::sleep(pause);
            match rounds.try_recv() {
                Ok(()) => pause = STEP,
                // A slow machine needs longer to reconnect and send a request.
                Err(TryRecvError::Empty) => pause += STEP,
                Err(TryRecvError::Disconnected) => return server,
            }
            rounds.try_iter().for_each(drop);
        }
    });

    let (mut done, mut failed) = (0, 0);
    while done < 20 || failed < 20 {
        let job = lease("job");
        // Like the locker, retry the acquisition with the same owner until it gets a response, and then the release.
        let granted = eventually(async || store.acquire_one(&job).await.inspect_err(|_| failed += 1)).await;
        assert!(matches!(granted, Acquired::Granted { .. }), "{granted:?}");
        let released =
            eventually(async || store.release_one(&job, None).await.inspect_err(|_| failed += 1)).await;
        assert_ne!(released, Released::NotHeld);
        done += 1;
        progress.send(()).unwrap();
    }

    drop(progress);
    let _server = killing.await.unwrap();
    must_acquire(&store, &lease("job")).await;
}

#[tokio::test]
async fn full_memory_rejects_only_new_acquisitions() {
    let server = Server::start(&["--maxmemory-policy", "noeviction"]);
    let store = server.store().await;
    let held = ["renewed", "released", "kept", "forced"].map(lease);
    let (known, mut tokens) = (lease("known"), Vec::new());
    must_acquire(&store, &known).await;
    store.release_one(&known, None).await.unwrap();
    for lease in &held {
        tokens.push(must_acquire(&store, lease).await);
    }
    server.execute(&["CONFIG", "SET", "maxmemory", "100000"]);
    assert!(server.try_execute(&["SET", "x", "y"]).is_err(), "memory is not full");

    for key in ["new", "known"] {
        let error = store.acquire_one(&lease(key)).await.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("memory is full"), "{key}: {error:?}");
    }
    let many = [lease("a"), lease("b")];
    assert!(!store.acquire_many(&many).await.unwrap_err().is_unknown());

    let [renewed, released, kept, forced] = &held;
    let mut longer = renewed.clone();
    longer.ttl = TTL * 2;
    match store.renew(&longer).await.unwrap() {
        Renewed::Renewed { remaining } => assert!(remaining > TTL, "{remaining:?}"),
        other => panic!("{other:?}"),
    }
    assert_eq!(store.release_one(released, None).await.unwrap(), Released::Released);
    assert_eq!(store.release_one(kept, Some(TTL / 2)).await.unwrap(), Released::Released);
    match store.inspect(&kept.key).await.unwrap().unwrap().state {
        RecordState::Kept { remaining } => assert!(remaining <= TTL / 2, "{remaining:?}"),
        other => panic!("{other:?}"),
    }
    store.force_release(&forced.key, tokens[3]).await.unwrap();
    let free = store.inspect(&forced.key).await.unwrap().unwrap();
    assert!(free.state == RecordState::Free && free.token > tokens[3], "{free:?}");

    server.execute(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(store.inspect(&many[0].key).await.unwrap(), None);
    must_acquire(&store, &lease("new")).await;
    must_acquire(&store, &lease("released")).await;
}

#[tokio::test]
async fn a_holder_survives_a_connection_that_goes_silent() {
    let server = Server::start_with_port(&[]);
    let silence = Arc::new(tokio::sync::Notify::new());
    let silenced = Arc::clone(&silence);
    let forward = |mut client, mut server| async move {
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut server) => {}
            () = silenced.notified() => std::future::pending().await,
        }
    };
    let proxy = crate::servers::proxy::start(([127, 0, 0, 1], server.port()).into(), forward).await.unwrap();
    let store = RedisStore::connect(&format!("redis://{proxy}")).await.unwrap();
    let mut job = lease("job");
    // Shorter than the time after which any silent connection is closed.
    job.ttl = Duration::from_secs(9);
    must_acquire(&store, &job).await;
    silence.notify_waiters();
    let renewed = eventually(async || store.renew(&job).await).await;
    assert!(matches!(renewed, Renewed::Renewed { .. }));
}
