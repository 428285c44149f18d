//! Operations on a client that knows no dispatcher, as with custom `Cells`. Nothing tells its capacity, and its requests
//! may never end. So the limit on its operations follows their latency. One that hangs loses its slot, and is dropped
//! once nobody awaits it.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::slots::SlotQueue;
use super::{fail_if_caller_cancelled, in_slot, release_slot_early};
use crate::error::StoreError;
use crate::lease::Lease;
use crate::rt::caller::cancelled_error;
use crate::rt::future::{run_until_cancelled, run_until_interrupted, wait_for_either};
use crate::timeouts::{MIN_ATTEMPT_TIMEOUT, max_attempt_timeout};

const MIN_CONCURRENCY: usize = 32;
/// How long an operation runs even without its caller, since its write may carry the steps of others.
const MIN_OPERATION_TIME: Duration = Duration::from_secs(2);

/// What an operation's leases say about it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Demand {
    ttl: Duration,
    /// They are handled one by one. Zero if the operation has no lease.
    keys: u32,
    pub(super) is_simulated: bool,
}

impl Demand {
    pub(crate) fn of(leases: &[Lease]) -> Self {
        let keys = leases.len().try_into().unwrap_or(u32::MAX);
        leases.first().map_or_default(|lease| Self { ttl: lease.ttl, keys, is_simulated: lease.is_simulated })
    }

    fn target_latency(self) -> Duration {
        max_attempt_timeout(self.ttl) / 4
    }
}

/// How much of its queue `timeout` an acquisition may wait. One that is rejected unsent is retried with a new timeout,
/// whereas one that is admitted too late for a distant store fails.
pub(super) fn acquisition_queue_time(timeout: Duration) -> Duration {
    (timeout / 3).min(MIN_ATTEMPT_TIMEOUT / 2)
}

/// An operation that has ended.
#[derive(Clone, Copy)]
pub(super) struct Sample {
    demand: Demand,
    /// How many operations ran when it started.
    concurrency: usize,
    latency: Duration,
    has_succeeded: bool,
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

/// Runs `work` in one of `slots`, and adapts their number to the result.
pub(super) async fn supervise<T, E: From<StoreError>>(
    slots: Arc<SlotQueue>,
    demand: Demand,
    mut caller_gone: oneshot::Receiver<()>,
    work: impl Future<Output = Result<T, E>> + Unpin,
) -> Result<T, E> {
    // Otherwise releases that nobody awaits would pile up behind a silent server.
    let has_slot = pin!(in_slot(async { Ok::<_, StoreError>(()) }));
    run_until_interrupted(&mut caller_gone, has_slot).await.map_err(|_| cancelled_error())??;

    let (started, concurrency) = (Instant::now(), slots.taken());
    let overdue = pin!(async {
        if let Some(latency) = slots.acceptable_latency(demand) {
            sleep(latency * 2).await;
            release_slot_early();
        }
        pending().await
    });
    // On a dead connection, the operation would keep its socket long after its caller has timed out and retried.
    let stale = pin!(async {
        sleep(MIN_OPERATION_TIME).await;
        caller_gone.await.ok();
    });
    let result = run_until_cancelled(wait_for_either(overdue, stale), work).await.unwrap_or_else(|| {
        Err(StoreError::unknown("the request was cancelled before its response arrived").into())
    });

    let (latency, has_succeeded) = (started.elapsed(), result.is_ok());
    // A cancellation says nothing about the server, unless it comes so late that it is probably a timeout.
    let is_telling =
        has_succeeded || fail_if_caller_cancelled().is_ok() || latency > demand.target_latency() * 3;
    if is_telling && demand.keys > 0 {
        slots.adapt(Sample { demand, concurrency, latency, has_succeeded });
    }
    result
}
