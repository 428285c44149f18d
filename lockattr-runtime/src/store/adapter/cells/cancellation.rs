//! Ends an abandoned acquisition on custom cells, and reports whether it may have written anything.
//!
//! Invariant: once the caller is cancelled, the cells' futures are not polled again. They may depend on its runtime,
//! which may be gone. A quorum's straggler runs to its end.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use crate::error::StoreError;
use crate::rt::caller::{Caller, cancelled_error, run_until_abandoned};

tokio::task_local! {
    static WRITES: Arc<AcquisitionWrites>;
}

/// The writes of one acquisition, to all its keys.
#[derive(Default)]
struct AcquisitionWrites {
    /// How many are in flight, or have failed with an unknown outcome.
    unresolved: AtomicUsize,
    is_any_applied: AtomicBool,
}

/// Awaits `acquisition`, or drops it once its caller is cancelled.
pub(super) async fn drop_if_abandoned<T>(
    acquisition: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let writes = Arc::<AcquisitionWrites>::default();
    let mut acquisition = pin!(WRITES.scope(Arc::clone(&writes), acquisition));
    if let Some(response) = run_until_abandoned(&mut acquisition).await {
        return response;
    }
    if Caller::current().is_straggler {
        return acquisition.await;
    }
    Err(if writes.unresolved.load(Ordering::Relaxed) > 0 {
        StoreError::unknown("the request was cancelled before its response arrived")
    } else if writes.is_any_applied.load(Ordering::Relaxed) {
        cancelled_error()
    } else {
        cancelled_error().for_all_keys()
    })
}

/// Call this before each write to a lock record. It does nothing outside of [`drop_if_abandoned`].
pub(super) fn record_write_start() {
    WRITES.try_with(|writes| writes.unresolved.fetch_add(1, Ordering::Relaxed)).ok();
}

/// Call this with the result of each write to a lock record.
pub(super) fn record_write_result<V>(result: &Result<Option<V>, StoreError>) {
    if result.as_ref().is_err_and(StoreError::is_unknown) {
        return;
    }
    let record = |writes: &Arc<AcquisitionWrites>| {
        writes.unresolved.fetch_sub(1, Ordering::Relaxed);
        writes.is_any_applied.fetch_or(matches!(result, Ok(Some(_))), Ordering::Relaxed);
    };
    WRITES.try_with(record).ok();
}
