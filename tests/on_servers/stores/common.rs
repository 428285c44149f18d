//! Helpers and cases that the tests of several servers share.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockattr::lease::RecordState;
use lockattr::store::custom::{Acquired, Lease, ListRequest, Owner, Released, Renewed, Store};
use lockattr::store::{FaultStore, StoreError, Verb};
use lockattr::{FencingToken, LockError, Locker};
use lockattr_runtime::store::StoreExt as _;

use crate::servers::{self, clock::Clock};
pub(super) use crate::support::wait_for_wake;

pub(super) const TTL: Duration = Duration::from_secs(60);

pub(super) fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), TTL)
}

/// An owner whose UUID has this version: 8 for a `rerun_failed` run, and 9 for another that records its outcome.
pub(super) fn owner_with_version(version: u8) -> Owner {
    let mut bytes = Owner::random().as_uuid().into_bytes();
    bytes[6] = (bytes[6] & 0x0f) | (version << 4);
    Owner::from_uuid(uuid::Uuid::from_bytes(bytes))
}

/// Acquires a key, which must be free.
pub(super) async fn must_acquire(store: &impl Store, lease: &Lease) -> FencingToken {
    match store.acquire_one(lease).await {
        Ok(Acquired::Granted { token, .. }) => token,
        other => panic!("{other:?}"),
    }
}

/// Sends overlapping reads, so that a store with some latency opens several connections.
pub(super) async fn fill_pool(store: &(impl Store + Clone)) {
    let burst = (0..200).map(|_| {
        let store = store.clone();
        async move {
            // A slow store sheds part of the burst.
            if let Err(error) = store.inspect("job").await {
                assert!(error.retry_after().is_some(), "{error:?}");
            }
        }
    });
    burst.collect::<tokio::task::JoinSet<_>>().join_all().await;
}

/// The message of a permanent failure.
#[track_caller]
pub(super) fn permanent_error<S>(opened: Result<S, LockError>) -> String {
    let error = store_error(opened);
    assert!(!error.is_retryable(), "must not be retryable: {error}");
    error.to_string()
}

/// The message of a failure that may be temporary.
#[track_caller]
pub(super) fn retryable_error<S>(opened: Result<S, LockError>) -> String {
    let error = store_error(opened);
    assert!(error.is_retryable(), "must be retryable: {error}");
    error.to_string()
}

/// The error for a server that cannot be used. It must not contain the password in the URL, `hunter2`.
#[track_caller]
fn store_error<S>(opened: Result<S, LockError>) -> LockError {
    match opened {
        Ok(_) => panic!("the server was accepted"),
        Err(error @ LockError::Store { .. }) => {
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{error:?}");
            error
        }
        Err(error) => panic!("{error}"),
    }
}

pub(super) fn error_cause(error: &StoreError) -> String {
    error.source().map_or_default(ToString::to_string)
}

/// Retries `request` until it succeeds.
pub(super) async fn eventually<T>(mut request: impl AsyncFnMut() -> Result<T, StoreError>) -> T {
    let started = Instant::now();
    loop {
        match request().await {
            Ok(response) => return response,
            Err(error) if started.elapsed() > Duration::from_secs(20) => panic!("{error:?}"),
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

/// Starts an acquisition, and cancels it when `arrival` reports that the server has it.
pub(super) async fn cancel_acquisition(store: &impl Store, lease: &Lease, arrival: impl Future<Output = ()>) {
    let acquisition = async {
        // On a slow machine, it may end before its arrival is seen.
        store.acquire_one(lease).await.unwrap();
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = acquisition => {}
        () = arrival => {}
    }
}

/// The error message that a user without the privilege `missing` gets, when connecting or when a request needs it.
pub(super) async fn missing_privilege_error(opened: Result<impl Store, LockError>, missing: &str) -> String {
    match opened {
        Err(_) => permanent_error(opened),
        Ok(store) => {
            let error = call_every_method(&store).await.expect_err(missing);
            assert!(!error.is_unknown() && error.is_lasting(), "{error:?}");
            error_cause(&error)
        }
    }
}

/// A missing table is reported long before the wait times out. Only the first error shows the `create table` statement.
pub(super) async fn a_missing_table_fails_at_once(store: impl Store) {
    let locker = Locker::new(store);
    let fails = async || {
        let started = Instant::now();
        let error = locker.lock("job").wait(TTL).acquire().await.unwrap_err();
        assert!(matches!(error, LockError::Store { .. }) && started.elapsed() < TTL / 2, "{error}");
        assert!(!error.is_retryable(), "{error}");
        error.to_string()
    };
    let (first, second) = (fails().await, fails().await);
    assert!(first.contains("create table") && first.contains("`lockattr_lock`"), "{first}");
    assert!(!second.contains("create table") && second.contains("`lockattr_lock`"), "{second}");
}

/// Each store logs in again after `change`, which sets a new password and closes the store's connections.
pub(super) async fn a_rotated_password_is_picked_up(stores: [impl Store; 2], change: impl AsyncFnOnce()) {
    for store in &stores {
        call_every_method(store).await.unwrap();
    }
    change().await;
    for (n, store) in stores.iter().enumerate() {
        // The first request notices that its connection was closed.
        assert!(store.acquire_one(&lease("job")).await.is_err());
        let response = store.acquire_one(&lease(&format!("job{n}"))).await;
        assert!(matches!(response, Ok(Acquired::Granted { .. })), "{response:?}");
    }
}

/// Uses this many leases at once, on a server that rejects a second connection from the store.
pub(super) async fn one_connection_is_enough<S: Store + Clone>(store: &S, leases: u32) {
    let uses = (0..leases).map(|n| {
        let store = store.clone();
        tokio::spawn(async move {
            let job = lease(&format!("job:{n}"));
            assert!(matches!(store.acquire_one(&job).await.unwrap(), Acquired::Granted { .. }));
            assert!(matches!(store.renew(&job).await.unwrap(), Renewed::Renewed { .. }));
            assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
        })
    });
    for used in uses.collect::<Vec<_>>() {
        used.await.unwrap();
    }
}

/// Uses every method of a store.
pub(super) async fn call_every_method(store: &impl Store) -> Result<(), StoreError> {
    let prefix = store.info().default_prefix;
    let all = ["a", "b"].map(|key| lease(&format!("{prefix}{key}")));
    store.acquire_many(&all).await?;
    assert!(matches!(store.acquire_one(&lease(&all[0].key)).await?, Acquired::Taken { .. }));
    assert!(matches!(store.renew(&all[0]).await?, Renewed::Renewed { .. }));
    assert_eq!(store.list(ListRequest::new(prefix, None, 10)).await?.len(), 2);
    assert_eq!(store.release_one(&all[0], Some(TTL)).await?, Released::Released);
    let kept = store.inspect(&all[0].key).await?.unwrap();
    assert!(matches!(kept.state, RecordState::Kept { .. }), "{kept:?}");
    store.force_release(&all[0].key, kept.token).await?;
    assert_ne!(store.release_many(&all, None).await?, Released::Released);
    // A key that was released is granted and released again.
    let again = lease(&all[0].key);
    assert!(matches!(store.acquire_one(&again).await?, Acquired::Granted { .. }));
    store.release_one(&again, None).await?;
    let (mut removed, started) = (0, Instant::now());
    while removed < 2 && started.elapsed() < TTL {
        // A record counts as idle only when the clock has left the millisecond of its last change.
        removed += store.collect(Duration::ZERO, 10).await?;
    }
    assert_eq!(removed, 2);
    store.audit().await?;
    Ok(())
}

/// `lock` locks the record of `job` like a transaction that pins it, and `unlock` unlocks it.
pub(super) async fn a_pinned_key_is_held_beyond_its_lease(
    store: &impl Store,
    lock: impl AsyncFnOnce(),
    unlock: impl AsyncFnOnce(),
) {
    let mut brief = lease("job");
    brief.ttl = Duration::from_millis(200);
    assert!(matches!(store.acquire_one(&brief).await, Ok(Acquired::Granted { .. })));
    lock().await;
    while matches!(store.inspect("job").await.unwrap().unwrap().state, RecordState::Held { .. }) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let response = store.acquire_one(&lease("job")).await;
    assert!(matches!(response, Ok(Acquired::Taken { holder: Some(_), .. })), "{response:?}");
    unlock().await;
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));
}

/// While the server is down, the error must contain one of `words`.
pub(super) async fn grants_outlive_a_crash(server: &mut servers::Server, store: &impl Store, words: &[&str]) {
    let job = lease("job");
    let token = must_acquire(store, &job).await;
    server.kill().unwrap();
    let why = error_cause(&store.renew(&job).await.unwrap_err());
    assert!(words.iter().any(|word| why.contains(word)), "{why}");
    server.restart().unwrap();
    // A driver may need a moment to find the server again.
    let renewed = eventually(async || store.renew(&job).await).await;
    assert!(matches!(renewed, Renewed::Renewed { .. }), "{renewed:?}");
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
    assert!(
        matches!(store.acquire_one(&job).await, Ok(Acquired::Granted { token: again, .. }) if again == token)
    );
    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
}

pub(super) async fn a_server_that_hangs_is_a_store_failure_within_the_wait(
    server: &servers::Server,
    store: impl Store,
) {
    let locker = Locker::new(store);
    drop(locker.lock("job").acquire().await.unwrap());
    server.pause().unwrap();
    let started = Instant::now();
    let error = locker.lock("job").wait(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert!(matches!(error, LockError::Store { .. }), "{error:?}");
    assert!(started.elapsed() < Duration::from_secs(8), "{:?}", started.elapsed());
    server.resume().unwrap();
    let guard = locker.lock("job").wait(Duration::from_secs(30)).acquire().await.unwrap();
    guard.release().await.unwrap();
}

/// If the clock steps back, a lock lasts at most one more TTL. If it steps forward, the lock expires early. Tokens
/// increase in both cases.
pub(super) async fn clock_steps_have_a_bounded_effect(store: &impl Store, clock: &mut Clock) {
    let short = Duration::from_secs(2);
    let lease = || Lease::new("job", Owner::random(), short);
    let (first, next) = (lease(), lease());
    let token = must_acquire(store, &first).await;

    clock.back(Duration::from_secs(3600)).unwrap();
    let Acquired::Taken { remaining, .. } = store.acquire_one(&next).await.unwrap() else {
        panic!("the key is held")
    };
    assert!(remaining <= short, "{remaining:?}");

    tokio::time::sleep(short + Duration::from_millis(50)).await;
    let later = must_acquire(store, &next).await;
    assert_eq!(later.get(), token.get() + 1, "the clock is behind the token");

    // The holder may renew its lease, but at most one TTL remains.
    clock.back(Duration::from_secs(600)).unwrap();
    let Renewed::Renewed { remaining } = store.renew(&next).await.unwrap() else { panic!("the key is held") };
    assert!(remaining <= short, "{remaining:?}");

    clock.forward(Duration::from_secs(7200)).unwrap();
    let record = match store.inspect("job").await {
        // MongoDB may treat the first request after the step as timed out.
        Err(error) if error_cause(&error).contains("MaxTimeMSExpired") => store.inspect("job").await,
        response => response,
    };
    let record = record.unwrap();
    let Some(RecordState::Free) = record.map(|record| record.state) else { panic!("the lease is over") };
    assert_eq!(store.renew(&next).await.unwrap(), Renewed::Lost);
    assert!(
        matches!(store.acquire_one(&lease()).await, Ok(Acquired::Granted { token, .. }) if token > later)
    );
}

/// Four contenders repeatedly acquire one key at the same time, and none sees an error.
pub(super) async fn contend_for_one_key(stores: [impl Store; 4]) {
    let holders = Arc::new(AtomicUsize::new(0));
    let tasks = stores.map(|store| {
        let holders = Arc::clone(&holders);
        tokio::spawn(async move {
            let mut granted = 0;
            for _ in 0..50 {
                let one = lease("one");
                if let Acquired::Granted { .. } = store.acquire_one(&one).await.unwrap() {
                    granted += 1;
                    assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    let rival = store.acquire_one(&lease("one")).await.unwrap();
                    assert!(matches!(rival, Acquired::Taken { .. }), "{rival:?}");
                    holders.fetch_sub(1, Ordering::SeqCst);
                    assert_eq!(store.release_one(&one, None).await.unwrap(), Released::Released);
                }
            }
            granted
        })
    });
    let mut granted = 0;
    for task in tasks {
        granted += task.await.unwrap();
    }
    // The number of grants depends on timing.
    assert!(granted > 0);
}

/// A caller of `store` keeps polling while `holder` has the key, and acquires it long before the lease would expire.
pub(super) async fn assert_waiter_polls(holder: &Locker, store: impl Store) {
    let store = FaultStore::new(store);
    let faults = store.faults();
    let guard = holder.lock("job").expires(TTL).acquire().await.unwrap();
    let waiter = tokio::spawn(Locker::new(store).lock("job").wait(TTL).acquire());
    eventually(async || match faults.calls(Verb::Acquire) + faults.calls(Verb::Inspect) {
        3.. => Ok(()),
        calls => Err(StoreError::refused(format!("the waiter has sent only {calls} requests"))),
    })
    .await;
    assert!(!waiter.is_finished(), "the key is held");
    let token = guard.token();
    guard.release().await.unwrap();
    let next = tokio::time::timeout(TTL / 3, waiter).await.unwrap().unwrap().unwrap();
    assert!(next.token() > token);
    next.release().await.unwrap();
}
