//! A seeded simulation in paused time, against a backend that is slow, skips requests, fails and stalls.

use std::collections::{HashMap, HashSet};

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::lease::Owner;
use crate::rt::random;
use crate::rt::sync::Mutex;
use crate::store::dispatch::{Dispatcher, Priority, SlotLimits};

const STALL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq)]
enum RequestState {
    InFlight,
    Applied,
    Skipped,
    Unknown,
}

#[derive(Default)]
struct History {
    rng_state: u64,
    states: HashMap<(Owner, usize), RequestState>,
    cancelled: HashSet<Owner>,
    largest_batch: usize,
    /// Broken invariants, which the test checks at its end. Asserting in a spawned task would not fail the test,
    /// because the panic would look like a request with an unknown outcome.
    violations: Vec<&'static str>,
}

#[derive(Clone)]
struct SimulatedBackend(Arc<Batcher>, Arc<Mutex<History>>, Dispatcher);

impl SimulatedBackend {
    fn new(random: u64) -> Self {
        let ledger = History { rng_state: random, ..History::default() };
        let batcher = Batcher { batching_threshold: AtomicUsize::new(0), ..Batcher::new(2) };
        Self(Arc::new(batcher), Arc::new(Mutex::new(ledger)), Dispatcher::simulated(SlotLimits::MULTIPLEXED))
    }

    /// Sends a request through a batch, as one operation.
    async fn submit(&self, kind: BatchKind, lease: &Lease) -> Result<Option<AppliedRequest>, StoreError> {
        let priority = match kind {
            BatchKind::Acquire => Priority::Acquisition(lease.owner),
            BatchKind::Renew => Priority::Renewal,
            BatchKind::Release | BatchKind::ReleaseWithMinHold => Priority::Release(lease.owner),
        };
        let (store, lease) = (self.clone(), lease.clone());
        let work = async move {
            if !kind.is_release() {
                return send_in_batch(&store, BatchOp::OneKey(kind), &lease).await;
            }
            let keep = (kind == BatchKind::ReleaseWithMinHold).then_some(lease.ttl);
            Ok(try_fast_release(&store, &lease, keep).await?.map(|_| AppliedRequest::default()))
        };
        self.2.run_operation(priority, work).await
    }

    fn random_below(&self, limit: u64) -> u64 {
        random::next(&mut self.1.lock().rng_state) % limit
    }

    fn random_delay(&self, limit: u64) -> Duration {
        Duration::from_millis(self.random_below(limit))
    }

    fn request_state(&self, lease: &Lease, kind: BatchKind) -> Option<RequestState> {
        self.1.lock().states.get(&(lease.owner, kind as usize)).copied()
    }

    fn record(&self, lease: &Lease, kind: BatchKind, fate: RequestState) -> Option<RequestState> {
        self.1.lock().states.insert((lease.owner, kind as usize), fate)
    }

    fn record_violation_if(&self, happened: bool, what: &'static str) {
        self.1.lock().violations.extend(happened.then_some(what));
    }

    async fn run_lifecycle(self, lease: Lease) {
        let has_min_hold = lease.ttl.as_secs().is_multiple_of(2);
        let release = if has_min_hold { BatchKind::ReleaseWithMinHold } else { BatchKind::Release };

        for kind in [BatchKind::Acquire, BatchKind::Renew, release] {
            if kind == BatchKind::Renew && self.1.lock().cancelled.contains(&lease.owner) {
                continue;
            }

            let limit =
                if self.random_below(3) == 0 { self.random_delay(30) } else { Duration::from_secs(1) };
            let outcome = timeout(limit, self.submit(kind, &lease)).await;
            match (outcome, self.request_state(&lease, kind)) {
                (Ok(Ok(Some(applied))), Some(RequestState::Applied)) => {
                    assert!(kind.is_release() || applied.remaining_ttl == lease.ttl, "another's response");
                }
                (Ok(Ok(None)), None | Some(RequestState::Skipped)) => {}
                (Ok(Err(error)), fate @ (None | Some(RequestState::Unknown))) => {
                    assert_eq!(error.is_unknown(), fate.is_some());
                }
                (Err(_), _) => drop(self.1.lock().cancelled.insert(lease.owner)),
                mismatch => panic!("{mismatch:?}"),
            }
        }

        sleep(3 * STALL).await;
        assert!(
            matches!(
                self.request_state(&lease, release),
                Some(RequestState::Applied | RequestState::Unknown)
            ),
            "not released"
        );
    }
}

impl BatchBackend for SimulatedBackend {
    fn batcher(&self) -> &Batcher {
        &self.0
    }

    async fn send(&self, batch: Arc<Batch>) -> BatchResult {
        let kind = batch.op.kind();
        sleep(if self.random_below(20) == 0 { STALL } else { self.random_delay(10) }).await;
        if !kind.is_release() && self.random_below(10) == 0 {
            return Err(StoreError::refused("no connection"));
        }

        let leases = batch.get_or_take_leases();
        self.record_violation_if(!leases.is_sorted_by(|a, b| a.key < b.key), "keys are repeated or unsorted");
        let largest = self.1.lock().largest_batch.max(leases.len());
        self.1.lock().largest_batch = largest;

        for lease in leases {
            let is_cancelled = self.1.lock().cancelled.contains(&lease.owner);
            self.record_violation_if(!kind.is_release() && is_cancelled, "sent without a caller");
            self.record_violation_if(
                self.request_state(lease, BatchKind::Acquire) == Some(RequestState::InFlight),
                "overtook its acquisition",
            );
            self.record_violation_if(
                self.record(lease, kind, RequestState::InFlight).is_some(),
                "sent twice",
            );
        }

        sleep(if self.random_below(10) == 0 { STALL } else { self.random_delay(40) }).await;
        let (is_lost, mut applied) = (self.random_below(10) == 0, Vec::new());
        for (index, lease) in leases.iter().enumerate() {
            let fate = if self.random_below(5) == 0 { RequestState::Skipped } else { RequestState::Applied };
            self.record(lease, kind, if is_lost { RequestState::Unknown } else { fate });
            applied.extend(
                (fate == RequestState::Applied).then_some((index, AppliedRequest::new(1, lease.ttl))),
            );
        }

        if is_lost { Err(StoreError::unknown("no response")) } else { Ok(applied) }
    }

    async fn release_unbatched(&self, kind: BatchKind, lease: &Lease) -> Result<bool, StoreError> {
        sleep(self.random_delay(10)).await;
        let before = self.record(lease, kind, RequestState::Applied);
        self.record_violation_if(!matches!(before, None | Some(RequestState::Skipped)), "released twice");
        Ok(true)
    }
}

fn lease(key: u64, seconds: u64) -> Lease {
    Lease::new(key.to_string(), Owner::random(), Duration::from_secs(seconds))
}

#[tokio::test(start_paused = true)]
async fn every_request_gets_its_own_outcome_under_faults() {
    let mut largest = 0;
    for seed in 0..20 {
        eprintln!("seed {seed}");
        let (store, mut calls) = (SimulatedBackend::new(seed), JoinSet::new());
        for n in 0..600 {
            calls.spawn(store.clone().run_lifecycle(lease(store.random_below(1000), n)));
            if store.random_below(1 + seed * seed) == 0 {
                sleep(store.random_delay(20)).await;
            }
        }
        calls.join_all().await;
        assert_eq!(store.1.lock().violations.first(), None);
        assert_eq!(Arc::strong_count(&store.0), 1, "a task keeps the idle store alive");
        largest = largest.max(store.1.lock().largest_batch);
    }
    assert_eq!(largest, SimulatedBackend::MAX_BATCH_SIZE);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_batch_does_not_hold_up_the_next() {
    let store = SimulatedBackend::new(1);
    let started = Instant::now();
    for key in 0..200 {
        let lease = lease(key, 1);
        let outcome = timeout(STALL / 4, store.submit(BatchKind::Renew, &lease)).await;
        assert!(
            outcome.is_ok() || store.request_state(&lease, BatchKind::Renew) == Some(RequestState::InFlight)
        );
    }
    assert!(started.elapsed() > 4 * STALL, "too few batches stalled");
}

#[test]
fn requests_are_batched_only_while_others_are_in_progress() {
    let (batcher, lease) = (Batcher::new(2), lease(0, 1));
    for _ in 0..2 {
        let entered = [(); 3].map(|()| batcher.begin_request(&lease));
        assert_eq!(entered.map(|(_, is_batched)| is_batched), [false, false, true]);
    }
}

/// A server that needs a fixed time for each batch, and more for each of its keys.
#[derive(Clone)]
struct TimedBackend {
    batcher: Arc<Batcher>,
    connections: Arc<Semaphore>,
    time_per_batch: Duration,
    time_per_key: Duration,
    batch_sizes: Arc<Mutex<Vec<usize>>>,
    /// Ends each batch as soon as it has taken its requests.
    fault: Option<fn() -> BatchResult>,
}

impl TimedBackend {
    fn new(time_per_batch: Duration, time_per_key: Duration) -> Self {
        let (batcher, connections) = (Arc::new(Batcher::new(8)), Arc::new(Semaphore::new(8)));
        Self { batcher, connections, time_per_batch, time_per_key, batch_sizes: Arc::default(), fault: None }
    }

    /// Sends `count` requests at once, and returns how long that took.
    async fn send_burst(&self, kind: BatchKind, count: u64) -> Duration {
        let (dispatcher, started) = (Dispatcher::simulated(SlotLimits::MULTIPLEXED), Instant::now());
        let mut requests = JoinSet::new();
        for key in 0..count {
            let (store, dispatcher) = (self.clone(), dispatcher.clone());
            let work = async move { send_in_batch(&store, BatchOp::OneKey(kind), &lease(key, 60)).await };
            requests.spawn(async move { dispatcher.run_operation(Priority::Other, work).await });
        }
        for outcome in requests.join_all().await {
            assert_eq!(matches!(outcome, Ok(Some(_))), self.fault.is_none());
        }
        started.elapsed()
    }
}

impl BatchBackend for TimedBackend {
    fn batcher(&self) -> &Batcher {
        &self.batcher
    }

    async fn send(&self, batch: Arc<Batch>) -> BatchResult {
        let _connection = self.connections.acquire().await.unwrap();
        // Let the whole burst arrive.
        sleep(Duration::from_millis(1)).await;
        let size = batch.get_or_take_leases().len();
        if let Some(fault) = self.fault {
            return fault();
        }
        self.batch_sizes.lock().push(size);
        sleep(self.time_per_batch + self.time_per_key * u32::try_from(size).unwrap()).await;
        Ok((0..size).map(|index| (index, AppliedRequest::default())).collect())
    }

    async fn release_unbatched(&self, _: BatchKind, _: &Lease) -> Result<bool, StoreError> {
        unreachable!("no releases are sent")
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_is_slow_for_each_key_gets_small_batches_on_all_connections() {
    let store = TimedBackend::new(Duration::ZERO, Duration::from_millis(100));
    for _ in 0..2 {
        // One batch would take 25 seconds.
        assert!(store.send_burst(BatchKind::Renew, 256).await < Duration::from_secs(4));
    }
}

#[tokio::test(start_paused = true)]
async fn a_distant_server_gets_a_burst_in_one_round_trip() {
    let store = TimedBackend::new(Duration::from_secs(2), Duration::ZERO);
    for _ in 0..2 {
        assert!(store.send_burst(BatchKind::Renew, 2000).await < Duration::from_secs(3));
    }
}

#[tokio::test(start_paused = true)]
async fn batches_that_fail_or_panic_do_not_enlarge_later_ones() {
    let faults: [fn() -> BatchResult; 2] = [|| Err(StoreError::unknown("broken")), || panic!("broken")];
    for fault in faults {
        let store = TimedBackend::new(Duration::ZERO, Duration::from_millis(100));
        let broken = TimedBackend { fault: Some(fault), ..store.clone() };
        broken.send_burst(BatchKind::Renew, 256).await;
        assert!(store.send_burst(BatchKind::Renew, 256).await < Duration::from_secs(4));
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_server_gets_full_batches() {
    let store = TimedBackend::new(Duration::from_millis(2), Duration::ZERO);
    store.send_burst(BatchKind::Renew, 256).await;
    store.send_burst(BatchKind::Renew, 256).await;
    assert_eq!(store.batch_sizes.lock().last(), Some(&TimedBackend::MAX_BATCH_SIZE));
}

#[tokio::test(start_paused = true)]
async fn batches_of_acquisitions_shrink_until_they_finish_in_time() {
    let store = TimedBackend::new(Duration::ZERO, Duration::from_millis(200));
    store.send_burst(BatchKind::Acquire, 256).await;
    store.batch_sizes.lock().clear();
    store.send_burst(BatchKind::Acquire, 256).await;
    assert!(store.batch_sizes.lock().iter().all(|size| *size <= 10));
}
