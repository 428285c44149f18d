//! Many tasks or processes contend for one key. Some of the processes are killed.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use tokio::task::JoinSet;

use super::child;
use super::fixture::{Bench, POLL_INTERVAL, acquire_with_retries, must_acquire, resend};
use crate::lease::Lease;
use crate::store::{Store, StoreExt as _};

const TASKS: usize = 8;
const GRANTS: usize = 15;

pub(super) async fn eight_tasks_never_overlap<S: Store>(bench: &Bench<S>) {
    let (inside, tokens) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Vec::new())));
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let (store, lease) = (bench.new_handle().await, bench.lease("contended"));
        let (inside, tokens) = (Arc::clone(&inside), Arc::clone(&tokens));
        tasks.spawn(async move {
            for _ in 0..GRANTS {
                let (lease, token) = acquire_with_retries(&store, &lease).await;
                assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two tasks held the lock at once");
                tokens.lock().unwrap().push(token);
                tokio::time::sleep(POLL_INTERVAL / 20).await;
                inside.fetch_sub(1, Ordering::SeqCst);
                resend(|| store.release_one(&lease, None)).await;
                tokio::time::sleep(POLL_INTERVAL / 10).await;
            }
        });
    }
    tasks.join_all().await;
    let tokens = tokens.lock().unwrap();
    assert_eq!(tokens.len(), TASKS * GRANTS);
    assert!(tokens.is_sorted_by(|a, b| a < b), "tokens did not increase: {tokens:?}");
}

/// Many waiters contend for the keys of a crashed holder.
pub(super) async fn an_expired_lease_has_one_successor<S: Store>(bench: &Bench<S>) {
    const KEYS: usize = 6;
    let keys: Vec<_> = (0..KEYS).map(|number| bench.short_lease(&format!("left{number}"))).collect();
    for lease in &keys {
        must_acquire(&*bench.store, lease).await;
    }
    let inside: Arc<[AtomicUsize; KEYS]> = Arc::default();
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS / 2 {
        let store = Arc::new(bench.new_handle().await);
        for (number, lease) in keys.iter().enumerate() {
            let (store, lease, inside) = (
                Arc::clone(&store),
                Lease { ttl: bench.lease("").ttl, ..lease.clone() },
                Arc::clone(&inside),
            );
            tasks.spawn(async move {
                let (lease, _) = acquire_with_retries(&*store, &lease).await;
                assert_eq!(
                    inside[number].fetch_add(1, Ordering::SeqCst),
                    0,
                    "two tasks held the lock at once"
                );
                tokio::time::sleep(POLL_INTERVAL).await;
                inside[number].fetch_sub(1, Ordering::SeqCst);
                resend(|| store.release_one(&lease, None)).await;
            });
        }
    }
    tasks.join_all().await;
}

pub(super) async fn four_processes_never_overlap_and_survive_kills<S: Store>(bench: &Bench<S>) {
    if child::prefix().is_some() {
        child::contend(bench).await;
    } else {
        child::supervise(bench).await;
    }
}
