//! A seeded simulation in paused time, against a backend that is slow, skips requests, fails and stalls.

use std::collections::{HashMap, HashSet};

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::lease::Owner;
use crate::rt::random;
use crate::rt::sync::Mutex;
use crate::store::dispatch::{Dispatcher, Limits, Priority};

const STALL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fate {
    InFlight,
    Applied,
    Skipped,
    Unknown,
}

#[derive(Default)]
struct Ledger {
    random: u64,
    fates: HashMap<(Owner, usize), Fate>,
    gone: HashSet<Owner>,
    largest: usize,
    /// A panic in a spawned task would look like an unknown outcome.
    violations: Vec<&'static str>,
}

#[derive(Clone)]
struct Simulated(Arc<Batcher>, Arc<Mutex<Ledger>>, Dispatcher);

impl Simulated {
    fn new(random: u64) -> Self {
        let ledger = Ledger { random, ..Ledger::default() };
        let batcher = Batcher { threshold: AtomicUsize::new(0), ..Batcher::new(2) };
        Self(Arc::new(batcher), Arc::new(Mutex::new(ledger)), Dispatcher::simulated(Limits::MULTIPLEXED))
    }

    /// Sends a request through a batch, as one operation.
    async fn submit(&self, kind: Verb, lease: &Lease) -> lane::Outcome {
        let priority = match kind {
            Verb::Acquire => Priority::Acquisition(lease.owner),
            Verb::Renew => Priority::Renewal,
            Verb::Release => Priority::Release(lease.owner),
        };
        let (store, lease) = (self.clone(), lease.clone());
        let work = async move {
            match kind {
                Verb::Release => Ok(release(&store, &lease).await?.map(|_| Applied::default())),
                _ => submit(&store, kind, &lease).await,
            }
        };
        self.2.run(priority, work).await
    }

    fn below(&self, limit: u64) -> u64 {
        random::next(&mut self.1.lock().random) % limit
    }

    fn millis(&self, limit: u64) -> Duration {
        Duration::from_millis(self.below(limit))
    }

    fn fate(&self, lease: &Lease, kind: Verb) -> Option<Fate> {
        self.1.lock().fates.get(&(lease.owner, kind as usize)).copied()
    }

    fn record(&self, lease: &Lease, kind: Verb, fate: Fate) -> Option<Fate> {
        self.1.lock().fates.insert((lease.owner, kind as usize), fate)
    }

    fn forbid(&self, happened: bool, what: &'static str) {
        self.1.lock().violations.extend(happened.then_some(what));
    }

    async fn call(self, lease: Lease) {
        for kind in [Verb::Acquire, Verb::Renew, Verb::Release] {
            if kind == Verb::Renew && self.1.lock().gone.contains(&lease.owner) {
                continue;
            }
            let limit = if self.below(3) == 0 { self.millis(30) } else { Duration::from_secs(1) };
            let outcome = timeout(limit, self.submit(kind, &lease)).await;
            match (outcome, self.fate(&lease, kind)) {
                (Ok(Ok(Some(applied))), Some(Fate::Applied)) => {
                    assert!(kind == Verb::Release || applied.remaining == lease.ttl, "another's response");
                }
                (Ok(Ok(None)), None | Some(Fate::Skipped)) => {}
                (Ok(Err(error)), fate @ (None | Some(Fate::Unknown))) => {
                    assert_eq!(error.is_unknown(), fate.is_some());
                }
                (Err(_), _) => drop(self.1.lock().gone.insert(lease.owner)),
                mismatch => panic!("{mismatch:?}"),
            }
        }
        sleep(3 * STALL).await;
        assert!(
            matches!(self.fate(&lease, Verb::Release), Some(Fate::Applied | Fate::Unknown)),
            "not released"
        );
    }
}

impl Backend for Simulated {
    fn batcher(&self) -> &Batcher {
        &self.0
    }

    async fn send(&self, batch: Arc<Batch>) -> Response {
        let kind = batch.verb;
        sleep(if self.below(20) == 0 { STALL } else { self.millis(10) }).await;
        if kind != Verb::Release && self.below(10) == 0 {
            return Err(StoreError::refused("no connection"));
        }
        let leases = batch.leases();
        self.forbid(!leases.is_sorted_by(|a, b| a.key < b.key), "keys are repeated or unsorted");
        let largest = self.1.lock().largest.max(leases.len());
        self.1.lock().largest = largest;
        for lease in leases {
            let is_cancelled = self.1.lock().gone.contains(&lease.owner);
            self.forbid(kind != Verb::Release && is_cancelled, "sent without a caller");
            self.forbid(self.fate(lease, Verb::Acquire) == Some(Fate::InFlight), "overtook its acquisition");
            self.forbid(self.record(lease, kind, Fate::InFlight).is_some(), "sent twice");
        }
        sleep(if self.below(10) == 0 { STALL } else { self.millis(40) }).await;
        let (is_lost, mut applied) = (self.below(10) == 0, Vec::new());
        for (index, lease) in leases.iter().enumerate() {
            let fate = if self.below(5) == 0 { Fate::Skipped } else { Fate::Applied };
            self.record(lease, kind, if is_lost { Fate::Unknown } else { fate });
            applied.extend((fate == Fate::Applied).then_some((index, Applied::new(1, lease.ttl))));
        }
        if is_lost { Err(StoreError::unknown("no response")) } else { Ok(applied) }
    }

    async fn release_alone(&self, lease: &Lease) -> Result<bool, StoreError> {
        sleep(self.millis(10)).await;
        let before = self.record(lease, Verb::Release, Fate::Applied);
        self.forbid(!matches!(before, None | Some(Fate::Skipped)), "released twice");
        Ok(true)
    }
}

fn lease(key: u64, seconds: u64) -> Lease {
    Lease::new(key.to_string(), Owner::random(), Duration::from_secs(seconds))
}

#[tokio::test(start_paused = true)]
async fn every_request_learns_its_own_outcome_under_faults() {
    let mut largest = 0;
    for seed in 0..20 {
        eprintln!("seed {seed}");
        let (store, mut calls) = (Simulated::new(seed), JoinSet::new());
        for n in 0..600 {
            calls.spawn(store.clone().call(lease(store.below(1000), n)));
            if store.below(1 + seed * seed) == 0 {
                sleep(store.millis(20)).await;
            }
        }
        calls.join_all().await;
        assert_eq!(store.1.lock().violations.first(), None);
        assert_eq!(Arc::strong_count(&store.0), 1, "a task keeps the idle store alive");
        largest = largest.max(store.1.lock().largest);
    }
    assert_eq!(largest, Simulated::MAX_SIZE);
}

#[tokio::test(start_paused = true)]
async fn a_stalled_batch_does_not_hold_up_the_next() {
    let store = Simulated::new(1);
    let started = Instant::now();
    for key in 0..200 {
        let lease = lease(key, 1);
        let outcome = timeout(STALL / 4, store.submit(Verb::Renew, &lease)).await;
        assert!(outcome.is_ok() || store.fate(&lease, Verb::Renew) == Some(Fate::InFlight));
    }
    assert!(started.elapsed() > 4 * STALL, "too few batches stalled");
}

#[test]
fn requests_are_batched_only_while_others_are_in_progress() {
    let (batcher, lease) = (Batcher::new(2), lease(0, 1));
    for _ in 0..2 {
        let entered = [(); 3].map(|()| batcher.enter(&lease));
        assert_eq!(entered.map(|(_, is_batched)| is_batched), [false, false, true]);
    }
}
