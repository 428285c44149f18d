//! How the number of slots follows the latency of the operations.

use std::time::Duration;

use crate::lease::Lease;
use crate::timeouts::max_attempt_timeout;

const MIN_CONCURRENCY: usize = 32;

/// What an operation's leases say about it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Demand {
    ttl: Duration,
    /// They are handled one by one. Zero if the operation has no lease.
    pub(super) keys: u32,
    pub(super) is_simulated: bool,
}

impl Demand {
    pub(crate) fn of(leases: &[Lease]) -> Self {
        let keys = leases.len().try_into().unwrap_or(u32::MAX);
        leases.first().map_or_default(|lease| Self { ttl: lease.ttl, keys, is_simulated: lease.is_simulated })
    }

    pub(super) fn target_latency(self) -> Duration {
        max_attempt_timeout(self.ttl) / 4
    }
}

/// An operation that has ended.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    pub(super) demand: Demand,
    /// How many operations ran when it started.
    pub(super) concurrency: usize,
    pub(super) latency: Duration,
    pub(super) has_succeeded: bool,
}

/// Doubles a limit each round trip, while that does not slow the operations down.
pub(super) struct Adaptation {
    max_limit: usize,
    /// A moving average of the latency per key at the minimum concurrency, which no lower limit could improve.
    base_latency: Option<Duration>,
}

impl Adaptation {
    pub(super) fn up_to(max_limit: usize) -> Self {
        Self { max_limit: max_limit.max(1), base_latency: None }
    }

    pub(super) fn min_limit(&self) -> usize {
        MIN_CONCURRENCY.min(self.max_limit)
    }

    /// A store may be slow without being overloaded.
    pub(super) fn acceptable_latency(&self, demand: Demand) -> Duration {
        demand.target_latency().max(self.base_latency.unwrap_or_default() * demand.keys * 3 / 2)
    }

    pub(super) fn next_limit(&mut self, limit: usize, sample: Sample, has_waiters: bool) -> usize {
        let Sample { demand, concurrency, latency, has_succeeded } = sample;
        if has_succeeded && concurrency <= MIN_CONCURRENCY {
            let per_key = latency / demand.keys;
            self.base_latency = Some(self.base_latency.map_or(per_key, |base| (base * 3 + per_key) / 4));
        }

        let limit = if has_succeeded && latency <= self.acceptable_latency(demand) {
            // Grow up to what the server would finish in time at this throughput. Doing so before anyone waits lets a
            // steady load continue when the latency rises.
            let time = demand.target_latency() * if has_waiters { 3 } else { 2 };
            let growth_percent = (100 * time.as_micros() / latency.as_micros().max(1)).max(125);
            limit + usize::from(100 * (limit as u128) < growth_percent * concurrency as u128)
        } else {
            limit - 1
        };
        limit.clamp(self.min_limit(), self.max_limit)
    }
}
