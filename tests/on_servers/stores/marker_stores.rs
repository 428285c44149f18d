//! Shared tests for etcd and ZooKeeper, whose servers remove the liveness markers of dead holders.

use std::task::{Context, Waker};
use std::time::{Duration, Instant};

use lockattr::store::custom::{Acquired, Lease, Owner, Store};
use lockattr_runtime::store::StoreExt as _;

use super::common::{TTL, must_acquire};
use super::contenders::Contenders;
use crate::servers::Server;

/// Acquires a key and never releases it. Then polls it, each time with a new store that has never seen the key. Returns
/// how long after the grant it was last found held.
pub(super) async fn a_dead_holders_key_is_free<S: Store>(
    open: impl AsyncFn() -> S,
    ttl: Duration,
) -> Duration {
    let lease = || Lease::new("job", Owner::random(), ttl);
    let (holder, started) = (open().await, Instant::now());
    let token = must_acquire(&holder, &lease()).await;
    assert!(token.get() > 1_700_000_000_000_000, "a fence that knew another store refuses {token}");
    let granted = Instant::now();
    let mut held_for = Duration::ZERO;
    let next = loop {
        let store = open().await;
        let age = granted.elapsed();
        match store.acquire_one(&lease()).await.unwrap() {
            Acquired::Granted { token, .. } => break token,
            _ if age < TTL => held_for = age,
            other => panic!("{other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    let waited = started.elapsed();
    assert!(next > token && waited >= ttl, "{waited:?}");
    drop(holder);
    held_for
}

/// Four lockers compete for one key while each member in turn is killed, paused, or replaced as the leader.
pub(super) async fn a_failover_admits_no_second_holder(
    url: &str,
    members: &mut [Server],
    expires: Duration,
    move_leader: impl AsyncFn(&[Server]),
) {
    let contenders = Contenders::start(url, expires).await;
    contenders.wait_for_progress("at the start").await;
    for member in 0..members.len() {
        members[member].kill().unwrap();
        contenders.wait_for_progress("while a member is dead").await;
        members[member].restart().unwrap();
        contenders.wait_for_progress("after a member has come back").await;
        members[member].pause().unwrap();
        contenders.wait_for_progress("while a member is stopped").await;
        members[member].resume().unwrap();
        contenders.wait_for_progress("after a member was stopped").await;
        move_leader(members).await;
        contenders.wait_for_progress("after the leader has changed").await;
    }
    contenders.stop().await;
}

/// Callers cancel their requests while the server is stalled. `reads` counts the reads that have reached it.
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
    // This request queues behind all remaining ones.
    store.inspect("job").await.unwrap();
    let sent = reads() - before;
    assert!(sent < CALLERS / 2, "{sent} of {CALLERS} were sent");
}
