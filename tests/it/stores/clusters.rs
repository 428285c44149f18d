//! Cases of the stores whose servers remove what a dead holder has left.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::lease::{Acquired, Lease, Owner};
use lockattr::store::Store;

use super::common::{TTL, take};
use crate::servers::Server;

/// Takes a key and gives it back to nobody. Meanwhile others ask, each once, and with a store that has never seen the key.
/// Returns how long the key was taken.
pub(super) async fn a_dead_holders_key_is_free<S: Store>(
    open: impl AsyncFn() -> S,
    ttl: Duration,
) -> Duration {
    let lease = || Lease::new("job", Owner::random(), ttl);
    let (holder, started) = (open().await, Instant::now());
    let token = take(&holder, &lease()).await;
    assert!(token.get() > 1_700_000_000_000_000, "a fence that knew another store refuses {token}");
    let next = loop {
        match open().await.acquire(&lease()).await.unwrap() {
            Acquired::Granted { token, .. } => break token,
            _ if started.elapsed() < TTL => tokio::time::sleep(Duration::from_millis(100)).await,
            other => panic!("{other:?}"),
        }
    };
    let waited = started.elapsed();
    assert!(next > token && waited >= ttl, "{waited:?}");
    drop(holder);
    waited
}

/// Four lockers want one key while one member after the other is killed, stopped, or no longer the leader.
pub(super) async fn a_fail_over_lets_nobody_in(
    url: &str,
    members: &mut [Server],
    expires: Duration,
    move_leader: impl AsyncFn(&[Server]),
) {
    let (inside, grants, is_over) =
        (Arc::new(AtomicBool::new(false)), Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let started = Instant::now();
        let locker = loop {
            match Locker::connect(url).await {
                Ok(locker) => break locker,
                // The members may have no leader yet.
                Err(error) => assert!(started.elapsed() < TTL, "{error}"),
            }
        };
        let (inside, grants, is_over) = (Arc::clone(&inside), Arc::clone(&grants), Arc::clone(&is_over));
        tasks.spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                let wanted = locker.lock("job").expires(expires).wait(TTL);
                // A cluster without a leader is a failure of the store. It is asked again.
                let Ok(guard) = wanted.acquire().await else { continue };
                assert!(!inside.swap(true, Ordering::SeqCst), "two hold it");
                tokio::time::sleep(Duration::from_millis(5)).await;
                let was_held = guard.is_held();
                inside.store(false, Ordering::SeqCst);
                grants.fetch_add(usize::from(was_held), Ordering::SeqCst);
                guard.release().await.ok();
            }
        });
    }
    let goes_on = async |what: &str| {
        let (before, started) = (grants.load(Ordering::SeqCst), Instant::now());
        while grants.load(Ordering::SeqCst) < before + 20 {
            assert!(started.elapsed() < TTL, "nobody gets the key {what}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    goes_on("at the start").await;
    for member in 0..members.len() {
        members[member].kill().unwrap();
        goes_on("while a member is dead").await;
        members[member].start_again().unwrap();
        goes_on("after a member has come back").await;
        members[member].pause().unwrap();
        goes_on("while a member is stopped").await;
        members[member].resume().unwrap();
        goes_on("after a member was stopped").await;
        move_leader(members).await;
        goes_on("after the leader has changed").await;
    }
    is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap();
    }
}

/// Callers give up while the server is stalled. `reads` counts the reads of a key that have reached it.
pub(super) async fn abandoned_requests_are_not_sent(
    server: &Server,
    store: &impl Store,
    reads: impl Fn() -> usize,
) {
    const CALLERS: usize = 2_000;
    let before = reads();
    server.pause().unwrap();
    let mut requests: Vec<_> = (0..CALLERS).map(|_| Box::pin(store.inspect("job"))).collect();
    for request in &mut requests {
        let _ = request.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    }
    drop(requests);
    server.resume().unwrap();
    // This one queues behind all that are left.
    store.inspect("job").await.unwrap();
    let sent = reads() - before;
    assert!(sent < CALLERS / 2, "{sent} of {CALLERS} were sent");
}
