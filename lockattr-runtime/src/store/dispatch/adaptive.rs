//! Operations on a client that knows no dispatcher, as with custom `Cells`. Nothing tells its capacity, and its requests
//! may never end. So the limit on its operations follows their latency. One that hangs loses its slot, and is dropped
//! once nobody awaits it.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::adaptation::{Demand, Sample};
use super::slots::SlotQueue;
use super::{fail_if_caller_cancelled, in_slot, release_slot_early};
use crate::error::StoreError;
use crate::rt::caller::cancelled_error;
use crate::rt::future::{run_until_cancelled, run_until_interrupted, wait_for_either};
use crate::timeouts::MIN_ATTEMPT_TIMEOUT;

/// How long an operation runs even without its caller, since its write may carry the steps of others.
const MIN_OPERATION_TIME: Duration = Duration::from_secs(2);

/// How much of its queue `timeout` an acquisition may wait. One that is rejected unsent is retried with a new timeout,
/// whereas one that is admitted too late for a distant store fails.
pub(super) fn acquisition_queue_time(timeout: Duration) -> Duration {
    (timeout / 3).min(MIN_ATTEMPT_TIMEOUT / 2)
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
        pending::<()>().await;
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
    // A cancellation says nothing about the server, unless it comes so late that it is probably a timeout. Nor may a
    // success that came too late for its caller raise the limit, which would make the next ones later still.
    let is_telling = fail_if_caller_cancelled().is_ok() || latency > demand.target_latency() * 3;
    if is_telling && demand.keys > 0 {
        slots.adapt(Sample { demand, concurrency, latency, has_succeeded });
    }
    result
}
