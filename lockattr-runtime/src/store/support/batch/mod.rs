//! Invariant: every guarantee that `store::dispatch` makes for a single request also holds for each request in a batch.

mod bypass;
mod queue;
#[cfg(test)]
mod tests;

use std::array::from_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Semaphore;

use self::bypass::BypassedKeys;
pub(crate) use self::queue::Batch;
use self::queue::BatchQueue;
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Lease, Released};
use crate::store::dispatch;

/// A request with a longer holder description is sent alone, so that a batch stays within the servers' message limits.
const MAX_HOLDER_BYTES: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchKind {
    Acquire,
    Renew,
    Release,
    /// A release whose lease has the minimum hold as its `ttl`.
    ReleaseWithMinHold,
}

impl BatchKind {
    pub(crate) fn is_release(self) -> bool {
        matches!(self, Self::Release | Self::ReleaseWithMinHold)
    }
}

/// What the requests of a batch do. Only PostgreSQL has more than `OneKey`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchOp {
    /// Each request has one exclusive key.
    OneKey(BatchKind),
    /// This and the next two have several exclusive keys of one owner. The batch changes all of them or none.
    AcquireMany,
    ReleaseMany,
    ReleaseManyWithMinHold,
    /// This and the next are steps of a reader or permit holder.
    Join,
    Leave,
}

impl BatchOp {
    const COUNT: usize = 9;

    pub(crate) fn kind(self) -> BatchKind {
        match self {
            Self::OneKey(kind) => kind,
            Self::AcquireMany | Self::Join => BatchKind::Acquire,
            Self::ReleaseMany | Self::Leave => BatchKind::Release,
            Self::ReleaseManyWithMinHold => BatchKind::ReleaseWithMinHold,
        }
    }

    fn index(self) -> usize {
        match self {
            Self::OneKey(kind) => kind as usize,
            Self::AcquireMany => 4,
            Self::ReleaseMany => 5,
            Self::ReleaseManyWithMinHold => 6,
            Self::Join => 7,
            Self::Leave => 8,
        }
    }
}

/// The result of a request that a batch has applied.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AppliedRequest {
    pub(crate) last_token: u64,
    pub(crate) remaining_ttl: Duration,
    is_not_held: bool,
}

impl AppliedRequest {
    /// The result of a release whose owner does not appear in the key's record. Cancelled calls cause many such
    /// releases, so the batch answers them itself: sent individually, they would delay real releases.
    pub(crate) const NOT_HELD: Self =
        Self { last_token: 0, remaining_ttl: Duration::ZERO, is_not_held: true };

    pub(crate) fn new(last_token: u64, remaining: Duration) -> Self {
        Self { last_token, remaining_ttl: remaining, is_not_held: false }
    }

    pub(crate) fn first_token(self, lease: &Lease) -> FencingToken {
        FencingToken::new(self.last_token.saturating_sub(u64::from(lease.tokens.max(1)) - 1))
    }

    pub(crate) fn into_grant(self, lease: &Lease) -> Acquired {
        Acquired::granted(self.first_token(lease), self.remaining_ttl)
    }

    pub(crate) fn into_release(self) -> Released {
        if self.is_not_held { Released::NotHeld } else { Released::Released }
    }
}

/// The requests that a batch has applied, each with its index in [`Batch::get_or_take_leases`]. Requests that are not
/// listed were skipped, and have had no effect.
pub(crate) type BatchResult = Result<Vec<(usize, AppliedRequest)>, StoreError>;

/// What a backend provides for batching.
pub(crate) trait BatchBackend: Clone + Send + Sync + 'static {
    /// The maximum number of requests in a batch.
    const MAX_BATCH_SIZE: usize = 256;

    fn batcher(&self) -> &Batcher;

    /// Sends a batch. A returned error fails every request in the batch, so if a single key may have caused the error,
    /// report the requests as skipped instead.
    fn send(&self, batch: Arc<Batch>) -> impl Future<Output = BatchResult> + Send;

    /// Releases one lease without batching. Returns whether the lease's owner held the key.
    fn release_unbatched(
        &self,
        kind: BatchKind,
        lease: &Lease,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Copies a batch's error for one of its requests.
    fn duplicate_error(error: &StoreError) -> StoreError {
        error.duplicate()
    }
}

/// The batching state of one store.
pub(crate) struct Batcher {
    queues: [Arc<BatchQueue>; BatchOp::COUNT],
    /// The keys that have rejected a request for several keys.
    pub(crate) held_keys: BypassedKeys,
    /// The shared keys whose steps are better combined.
    pub(crate) crowded_keys: BypassedKeys,
    /// The shared keys whose steps a batch would probably skip or delay, while the store is not busy.
    pub(crate) contended_keys: BypassedKeys,
    requests_in_progress: AtomicUsize,
    batching_threshold: AtomicUsize,
    /// Limits how many releases that a batch has skipped are sent individually at once. They may wait for pinned rows,
    /// and must leave a connection free for later batches.
    skipped_release_permits: Semaphore,
}

impl Batcher {
    /// Creates a batcher that batches a request if at least `connection_count` other requests are in progress.
    pub(crate) fn new(connection_count: usize) -> Self {
        Self {
            queues: from_fn(|_| Arc::new(BatchQueue::new(connection_count))),
            held_keys: BypassedKeys::default(),
            crowded_keys: BypassedKeys::default(),
            contended_keys: BypassedKeys::default(),
            requests_in_progress: AtomicUsize::new(0),
            batching_threshold: AtomicUsize::new(connection_count),
            skipped_release_permits: Semaphore::new(connection_count.div_ceil(2)),
        }
    }

    /// Disables batching, so that all further requests are sent individually.
    pub(crate) fn disable(&self) {
        self.batching_threshold.store(usize::MAX, Ordering::Relaxed);
    }

    /// Counts a request as in progress until the returned guard is dropped. The `bool` is whether to send the request
    /// in a batch.
    pub(crate) fn begin_request(&self, lease: &Lease) -> (InProgressGuard<'_>, bool) {
        self.requests_in_progress.fetch_add(1, Ordering::Relaxed);
        (InProgressGuard(&self.requests_in_progress), self.is_busy() && is_batchable(lease))
    }

    /// Whether enough requests are in progress for batches, not counting the caller's own.
    pub(crate) fn is_busy(&self) -> bool {
        self.requests_in_progress.load(Ordering::Relaxed) > self.batching_threshold.load(Ordering::Relaxed)
    }
}

pub(crate) fn is_batchable(lease: &Lease) -> bool {
    lease.holder.host.len() + lease.holder.label.len() <= MAX_HOLDER_BYTES
        // An operation that holds a dispatcher slot while it waits for a batch could leave no slot for that batch.
        && !dispatch::has_ever_acquired_slot()
}

/// Counts a request as in progress until it is dropped.
pub(crate) struct InProgressGuard<'a>(&'a AtomicUsize);

impl Drop for InProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(crate) enum BatchAttempt<'a> {
    Batched(AppliedRequest),
    /// The request was not batched, or its batch skipped it. The caller must send it individually, and keep the guard
    /// until the response arrives.
    Unbatched(InProgressGuard<'a>),
}

/// Sends an acquisition or a renewal in a batch, if the store is busy.
pub(crate) async fn send_in_batch_if_busy<'a>(
    store: &'a impl BatchBackend,
    kind: BatchKind,
    lease: &Lease,
) -> Result<BatchAttempt<'a>, StoreError> {
    let (in_progress, is_batched) = store.batcher().begin_request(lease);
    if !is_batched {
        return Ok(BatchAttempt::Unbatched(in_progress));
    }
    Ok(send_in_batch(store, BatchOp::OneKey(kind), lease)
        .await?
        .map_or(BatchAttempt::Unbatched(in_progress), BatchAttempt::Batched))
}

/// Releases a lease, in a batch if the store is busy. Returns `None` if nothing was released and the caller must read
/// the record to find out why.
pub(crate) async fn try_fast_release(
    store: &impl BatchBackend,
    lease: &Lease,
    keep: Option<Duration>,
) -> Result<Option<Released>, StoreError> {
    let with_min_hold = keep.map(|ttl| Lease { ttl, ..lease.clone() });
    let (kind, lease) = match &with_min_hold {
        Some(lease) => (BatchKind::ReleaseWithMinHold, lease),
        None => (BatchKind::Release, lease),
    };
    let (_in_progress, is_batched) = store.batcher().begin_request(lease);
    let _permit = if is_batched {
        if let Some(applied) = send_in_batch(store, BatchOp::OneKey(kind), lease).await? {
            return Ok(Some(applied.into_release()));
        }
        dispatch::wait_cancellable(store.batcher().skipped_release_permits.acquire()).await?.ok()
    } else {
        None
    };
    Ok(store.release_unbatched(kind, lease).await?.then_some(Released::Released))
}

/// Sends a request in a batch, even if the store is idle. Returns `None` if the batch has skipped it.
pub(crate) async fn send_in_batch(
    store: &impl BatchBackend,
    op: BatchOp,
    lease: &Lease,
) -> Result<Option<AppliedRequest>, StoreError> {
    Ok(send_all_in_batch(store, op, vec![lease.clone()]).await?.pop())
}

/// Like [`send_in_batch`], for a request with several keys. They enter and leave the queue together, so a cancellation
/// cannot separate them.
pub(crate) async fn send_all_in_batch(
    store: &impl BatchBackend,
    op: BatchOp,
    leases: Vec<Lease>,
) -> queue::RequestOutcome {
    let outcome = store.batcher().queues[op.index()].enqueue_and_wait(store, op, leases).await;
    if outcome.as_ref().map_or_else(StoreError::is_unknown, |applied| !applied.is_empty()) {
        dispatch::mark_may_have_had_effect();
    }
    outcome
}
