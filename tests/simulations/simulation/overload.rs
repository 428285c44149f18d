//! Tests with more locks than the link to the store can renew, in simulated time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, Moment, ReleaseRequest, Released, Renewed, Store, StoreInfo,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr::{Guard, LockError, Locker, SimMachine};
use lockattr_runtime::store::StoreExt as _;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// Locks are renewed every three seconds.
const TTL: Duration = Duration::from_secs(9);

/// A store behind a fixed number of connections, each of which serves one request per round trip.
#[derive(Clone)]
struct LimitedLink {
    store: MemoryStore,
    connections: Arc<Semaphore>,
    round_trip_ms: Arc<AtomicU64>,
    /// Renewals of the keys that start with `0` get no response.
    has_dead_node: Arc<AtomicBool>,
}

impl LimitedLink {
    async fn round_trip(&self) {
        let connection = Arc::clone(&self.connections).acquire_owned().await.unwrap();
        let response = sleep(Duration::from_millis(self.round_trip_ms.load(Ordering::Relaxed)));
        // A request that was sent occupies its connection even if its caller times out.
        let request = tokio::spawn(async move {
            response.await;
            drop(connection);
        });
        request.await.unwrap();
    }
}

impl Store for LimitedLink {
    lockattr::__forward_store!(store: inspect list collect audit administer);

    fn info(&self) -> StoreInfo {
        let mut info = self.store.info();
        info.name = "link";
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        matches!(feature, Feature::ManyKeys | Feature::AtomicMany | Feature::OneStep)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        self.round_trip().await;
        self.store.acquire_many(&request.leases).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        if self.has_dead_node.load(Ordering::Relaxed) && lease.key.starts_with('0') {
            std::future::pending::<()>().await;
        }
        self.round_trip().await;
        self.store.renew(lease).await
    }
    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        self.round_trip().await;
        self.store.release(request).await
    }
}

/// A round trip takes 20 ms, so each connection can renew 150 keys on schedule.
fn locker(connections: usize) -> (Locker, LimitedLink) {
    let start = Instant::now();
    let link = LimitedLink {
        store: MemoryStore::with_clock(move || (Moment::from_nanos(1) + start.elapsed(), start.elapsed())),
        connections: Arc::new(Semaphore::new(connections)),
        round_trip_ms: Arc::new(AtomicU64::new(20)),
        has_dead_node: Arc::default(),
    };
    (Locker::simulated(link.clone(), &SimMachine::new(1)), link)
}

/// Each of `tasks` tries to acquire `locks` locks of `keys` keys.
async fn acquire_concurrently(
    locker: &Locker,
    tasks: usize,
    locks: usize,
    keys: usize,
) -> (Vec<Guard>, Vec<LockError>) {
    let mut all = JoinSet::new();
    for task in 0..tasks {
        let locker = locker.clone();
        all.spawn(async move {
            let mut results = Vec::new();
            for lock in 0..locks {
                let keys = (0..keys).map(|key| format!("{task}:{lock}:{key}"));
                results.push(locker.lock_many(keys).expires(TTL).wait(TTL / 20).acquire().await);
            }
            results
        });
    }
    let (mut guards, mut errors) = (Vec::new(), Vec::new());
    for result in all.join_all().await.into_iter().flatten() {
        match result {
            Ok(guard) => guards.push(guard),
            Err(error) => errors.push(error),
        }
    }
    (guards, errors)
}

async fn count_lost(guards: &[Guard]) -> usize {
    sleep(2 * TTL).await;
    guards.iter().filter(|guard| !guard.is_held()).count()
}

fn is_overload(error: &LockError) -> bool {
    matches!(error, LockError::Store { .. }) && error.to_string().contains("overloaded")
}

#[tokio::test(start_paused = true)]
async fn calls_beyond_renewal_capacity_are_rejected_and_no_lock_is_lost() {
    for (tasks, locks, keys) in [(1, 800, 1), (16, 80, 1), (128, 15, 1), (16, 30, 8), (128, 3, 32)] {
        let (locker, _) = locker(4);
        let (guards, errors) = acquire_concurrently(&locker, tasks, locks, keys).await;
        let case = format!("{tasks} tasks hold {} locks of {keys} keys", guards.len());
        assert_eq!(count_lost(&guards).await, 0, "{case}");
        assert!(guards.len() * keys >= 400, "{case}");
        assert!(errors.iter().all(|error| matches!(error, LockError::Store { .. })), "{case}");
        assert!(errors.iter().any(is_overload), "{case}: {:?}", errors.first());
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_acquisitions_loses_no_held_lock() {
    let (locker, _) = locker(4);
    let (mut guards, _) = acquire_concurrently(&locker.clone().prefix("held:").unwrap(), 4, 50, 1).await;
    let (more, errors) = acquire_concurrently(&locker, 1_500, 2, 1).await;
    guards.extend(more);
    assert_eq!(count_lost(&guards).await, 0, "of {}", guards.len());
    assert!(errors.iter().all(|error| matches!(error, LockError::Store { .. })));
}

#[tokio::test(start_paused = true)]
async fn releasing_many_locks_loses_no_held_lock_and_ends_the_overload() {
    let (locker, _) = locker(4);
    let (mut guards, errors) = acquire_concurrently(&locker, 16, 100, 1).await;
    assert!(errors.iter().any(is_overload));
    guards.truncate(200);
    guards.push(locker.lock("waiter").wait(TTL).acquire().await.unwrap());
    assert_eq!(count_lost(&guards).await, 0);
    locker.lock("later").acquire().await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_load_that_the_link_can_carry_is_never_rejected() {
    for (connections, tasks, locks) in [(4, 16, 20), (1_000, 1, 600), (1_000, 5_000, 1)] {
        let (locker, _) = locker(connections);
        let (guards, errors) = acquire_concurrently(&locker, tasks, locks, 1).await;
        assert!(errors.is_empty(), "{tasks} tasks: {}", errors[0]);
        for _ in 0..100 {
            locker.lock("more").acquire().await.unwrap().release().await.unwrap();
        }
        assert_eq!(count_lost(&guards).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_multi_key_calls_is_admitted_if_the_link_can_carry_it() {
    let (locker, _) = locker(1_000);
    let (guards, errors) = acquire_concurrently(&locker, 64, 8, 8).await;
    assert!(errors.is_empty(), "{}", errors[0]);
    assert_eq!(count_lost(&guards).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_store_is_not_reported_as_overloaded() {
    for locks in [5, 100, 300] {
        let (locker, link) = locker(4);
        let (guards, _) = acquire_concurrently(&locker, 1, locks, 1).await;
        let stall = link.connections.acquire_many(4).await.unwrap();
        let error = locker.lock("during").wait(TTL / 4).acquire().await.unwrap_err();
        assert!(!is_overload(&error), "{error}");
        drop(stall);
        for _ in 0..20 {
            locker.lock("after").acquire().await.unwrap().release().await.unwrap();
        }
        assert_eq!(count_lost(&guards).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_that_slows_down_loses_a_bounded_number_of_locks() {
    // At 100 ms, four connections complete about 320 renewals within a lease. At least half as many locks must survive.
    for (connections, locks, round_trip_ms, max_lost) in
        [(4, 30, 50, 0), (4, 3, 420, 12), (4, 30, 100, 320), (1_000, 100, 300, 0)]
    {
        let (locker, link) = locker(connections);
        let (guards, _) = acquire_concurrently(&locker, 16, locks, 1).await;
        sleep(TTL).await;
        link.round_trip_ms.store(round_trip_ms, Ordering::Relaxed);
        let lost = count_lost(&guards).await;
        assert!(lost <= max_lost, "{lost} of {} at {round_trip_ms} ms", guards.len());
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_locks_on_a_dead_node_are_lost() {
    let (locker, link) = locker(1_000);
    let (guards, _) = acquire_concurrently(&locker, 3, 1_000, 1).await;
    link.has_dead_node.store(true, Ordering::Relaxed);
    for _ in 0..200 {
        locker.lock("elsewhere").acquire().await.unwrap().release().await.unwrap();
    }
    assert_eq!(count_lost(&guards).await, 1_000);
}
