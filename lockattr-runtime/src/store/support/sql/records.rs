//! The operations on rows that the compare-and-swap adapter and the batcher need.

use std::sync::Arc;
use std::time::Duration;

use super::{Dialect, SqlStore, StoreResult, Version};
use crate::lease::{Lease, Released};
use crate::store::adapter::cas::{
    CasBackend, CasResult, EditResult, Edits, FastPathAcquireResult, Sequencer, Snapshot,
};
use crate::store::rules::group::edit::Edit;
use crate::store::rules::ops::{ResponseDependsOn, WatchEvent};
use crate::store::rules::record_data::RecordData;
use crate::store::support::batch::{
    self, Batch, BatchAttempt, BatchBackend, BatchKind, BatchResult, Batcher,
};

impl<D: Dialect> CasBackend for SqlStore<D> {
    type Version = Version;

    const WINDOW_RESOLUTION: Duration = Duration::from_micros(1);

    fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// A retried acquisition that finds its own grant writes the record again, although nothing changes. The first
    /// write may not have reached the synchronous replicas yet, and the second one commits only once both have.
    fn must_write_unchanged_record(
        &self,
        _key: &str,
        _snapshot: &Snapshot<Version>,
        depends_on: ResponseDependsOn,
    ) -> bool {
        depends_on == ResponseDependsOn::Clock
    }

    async fn read(&self, key: &str) -> StoreResult<Snapshot<Version>> {
        self.read_snapshots(&[key]).await?.pop().ok_or_else(D::unexpected_response_error)
    }

    async fn compare_and_swap(
        &self,
        key: &str,
        snapshot: &Snapshot<Version>,
        after: &RecordData,
        event: Option<&WatchEvent>,
    ) -> StoreResult<CasResult> {
        self.to_cas_result(D::replace_if_unchanged(self, key, snapshot, after, event).await).await
    }

    fn edits(&self) -> Edits {
        D::edits(self)
    }

    async fn edit_group(
        &self,
        key: &str,
        edit: &Edit<'_>,
        event: Option<&WatchEvent>,
    ) -> StoreResult<EditResult> {
        D::edit_group(self, key, edit, event).await
    }

    async fn acquire_fast_path(&self, lease: &Lease) -> StoreResult<FastPathAcquireResult<Version>> {
        match batch::send_in_batch_if_busy(self, BatchKind::Acquire, lease).await? {
            BatchAttempt::Batched(applied) => Ok(Ok(applied.into_grant(lease))),
            BatchAttempt::Unbatched(_in_progress) => D::acquire_fast_path_unbatched(self, lease).await,
        }
    }

    async fn renew_fast_path(&self, lease: &Lease) -> StoreResult<Option<Duration>> {
        match batch::send_in_batch_if_busy(self, BatchKind::Renew, lease).await? {
            BatchAttempt::Batched(applied) => Ok(Some(applied.remaining_ttl)),
            BatchAttempt::Unbatched(_in_progress) => {
                Ok(D::renew_unbatched(self, lease).await?.then_some(lease.ttl))
            }
        }
    }

    async fn release_fast_path(
        &self,
        lease: &Lease,
        keep: Option<Duration>,
    ) -> StoreResult<Option<Released>> {
        batch::release_fast_path_batching_if_busy(self, lease, keep).await
    }
}

impl<D: Dialect> BatchBackend for SqlStore<D> {
    const MAX_BATCH_SIZE: usize = D::MAX_BATCH_SIZE;

    fn batcher(&self) -> &Batcher {
        &self.batcher
    }

    async fn send(&self, batch: Arc<Batch>) -> BatchResult {
        D::send_batch(self, batch).await
    }

    async fn release_unbatched(&self, kind: BatchKind, lease: &Lease) -> StoreResult<bool> {
        D::release_unbatched(self, kind, lease).await
    }
}
