//! Tests with five memory stores and injected faults, on paused time.

use std::time::Duration;

use super::*;
use crate::lease::{Owner, RecordState};
use crate::store::{Fault, FaultStore, MemoryStore, StoreExt as _, Verb};
use crate::{Moment, SimMachine};

mod building;
mod failing;
mod granting;
mod lockers;
mod stragglers;

const NODES: usize = 5;
const LONG_TTL: Duration = Duration::from_secs(60);
/// How long the quorum waits for a minority.
const STRAGGLER_TIMEOUT: Duration = Duration::from_millis(50);
/// A response after this delay is too late.
const LATE_DELAY: Duration = Duration::from_secs(3);

type FaultyNode = FaultStore<MemoryStore>;

/// The stores below a quorum. A test can open several quorums on them.
struct FiveNodes {
    nodes: Vec<FaultyNode>,
    machine: SimMachine,
}

impl FiveNodes {
    fn new() -> Self {
        Self::with_clocks([0; NODES])
    }

    /// The nodes' wall clocks are this many seconds ahead.
    fn with_clocks(ahead: [u64; NODES]) -> Self {
        let start = tokio::time::Instant::now();
        let node = |seconds: u64| {
            FaultStore::new(MemoryStore::with_clock(move || {
                let elapsed = start.elapsed();
                let wall = Duration::from_secs(1_700_000_000 + seconds) + elapsed;
                (Moment::from_nanos(1) + elapsed, wall)
            }))
        };
        Self { nodes: ahead.into_iter().map(node).collect(), machine: SimMachine::new(1) }
    }

    fn quorum(&self) -> Quorum {
        Quorum::new(self.nodes.clone()).expect("five stores").simulated(&self.machine)
    }

    /// Makes every request to these nodes fail with `fault`.
    fn inject_fault(&self, nodes: &[usize], fault: Fault) {
        for node in nodes {
            self.nodes[*node].faults().cut_with(fault);
        }
    }

    fn heal(&self) {
        for node in &self.nodes {
            node.faults().heal();
        }
    }

    /// The nodes on which anybody holds the key.
    async fn nodes_holding(&self, key: &str) -> Vec<usize> {
        let mut holding = Vec::new();
        for (index, node) in self.nodes.iter().enumerate() {
            let record = node.inner().inspect(key).await.expect("it answers");
            if record.is_some_and(|record| record.state != RecordState::Free) {
                holding.push(index);
            }
        }
        holding
    }

    async fn token(&self, node: usize, key: &str) -> FencingToken {
        self.nodes[node].inner().inspect(key).await.expect("it answers").expect("it has a record").token
    }
}

fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), LONG_TTL)
}

async fn expect_grant(store: &impl Store, lease: &Lease) -> FencingToken {
    match store.acquire_one(lease).await {
        Ok(Acquired::Granted { token, .. }) => token,
        other => panic!("it must be granted, but: {other:?}"),
    }
}

async fn is_held(store: &impl Store, key: &str) -> bool {
    matches!(store.acquire_one(&lease(key)).await.expect("it answers"), Acquired::Taken { .. })
}
