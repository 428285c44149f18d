//! Runs the lock rules on cells, by compare-and-swap.

use std::pin::pin;
use std::time::Duration;

use super::cache::{PendingWrite, RecordClock};
use super::format::{self, StoredRecord};
use super::records::{CellStoreInner, RecordVersion};
use super::{Cells, Change, timer};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::adapter::cas::{CasBackend, CasResult, FastPathAcquireResult, Sequencer, Snapshot};
use crate::store::dispatch;
use crate::store::rules::group::aging;
use crate::store::rules::ops::{Acquire, Release, Renew, ResponseDependsOn, WatchEvent};
use crate::store::rules::record_data::RecordData;

impl<C: Cells> CasBackend for CellStoreInner<C> {
    type Version = RecordVersion<C::Version>;

    /// The first try may only find that the cache is stale.
    const JOIN_TRIES: usize = 3;

    fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    async fn read(&self, key: &str) -> Result<Snapshot<Self::Version>, StoreError> {
        let read = pin!(async {
            let cell = self.read_with_repair(key).await?;
            self.note_age(&cell);
            let snapshot = self.decode_and_cache_snapshot(key, cell)?;
            Ok(self.check_timer(key, snapshot).await)
        });
        if !self.manages_requests() {
            return read.await;
        }

        // Dropping a cancelled read closes its S3 connection, which may be dead.
        let snapshot = self.in_slot(async { dispatch::wait_cancellable(read).await? }).await?;
        dispatch::fail_if_caller_cancelled()?;
        Ok(snapshot)
    }

    async fn read_after_conflict(
        &self,
        key: &str,
        rejected: &Self::Version,
    ) -> Result<Snapshot<Self::Version>, StoreError> {
        self.back_off_after_unexplained_conflicts(rejected.unexplained_conflicts).await?;
        let mut snapshot = self.read(key).await?;
        if self.cells.has_version_per_key() && snapshot.version.stamp == rejected.stamp {
            snapshot.version.unexplained_conflicts = rejected.unexplained_conflicts + 1;
        }
        Ok(snapshot)
    }

    async fn compare_and_swap(
        &self,
        key: &str,
        snapshot: &Snapshot<Self::Version>,
        after: &RecordData,
        event: Option<&WatchEvent>,
    ) -> Result<CasResult, StoreError> {
        let mut record = after.clone();
        if record == RecordData::default() {
            // The key was never granted. Write a record anyway, so that a late request hits a version conflict.
            record.idle_since = snapshot.at.wall;
        }

        let (stamp, at) = timer::stamp_and_time_for_write(snapshot, after);
        let clock = RecordClock { base: at, since: snapshot.version.read_time };
        let write = PendingWrite { stamp, replaces: snapshot.version.stamp, clock };
        let stored = StoredRecord { stamp, at: clock.base, record };
        let bytes = format::encode(&stored);
        let mark = after.expires.map(|end| snapshot.at.now.until(end)).filter(|left| !left.is_zero());
        let change = Change::new(&bytes, mark, matches!(event, Some(WatchEvent::Freed(_))));

        self.cache.register_pending_write(key, write);
        let replace = pin!(self.replace_and_settle(key, &snapshot.version.cell_version, change, write));
        let result = self.in_slot(replace).await;

        match result {
            Ok(Some(version)) => {
                self.cache.record_write_success(key, write, stored.record, version);
                Ok(CasResult::Written)
            }
            Ok(None) => {
                self.cache.record_write_had_no_effect(key, write);
                Ok(CasResult::Conflict)
            }
            Err(error) if error.is_unknown() => Err(error),
            Err(error) if error.retry_after().is_some() => {
                self.cache.record_write_throttled(key, write);
                Err(error)
            }
            Err(error) => {
                self.cache.record_write_had_no_effect(key, write);
                Err(error)
            }
        }
    }

    fn must_write_unchanged_record(
        &self,
        key: &str,
        snapshot: &Snapshot<Self::Version>,
        depends_on: ResponseDependsOn,
    ) -> bool {
        match depends_on {
            // Store the removal of expired minimum holds. That shortens the marker, so that a crashed holder's key is
            // freed on time. A live holder is unaffected.
            _ if snapshot.version.has_pruned_holds => true,
            ResponseDependsOn::Record => false,
            // A lease's remaining time is reliable only if this process wrote the record. For a group it never is,
            // because the key's timer cell may have counted more time than the record shows.
            ResponseDependsOn::Clock => {
                !snapshot.version.is_timed_from_write
                    || aging::holder_renewal_times(&snapshot.record, snapshot.at.now).is_some()
            }
            ResponseDependsOn::NoPendingWrite => {
                self.cache.has_pending_write_replacing(key, snapshot.version.stamp)
            }
        }
    }

    async fn acquire_fast_path(
        &self,
        lease: &Lease,
    ) -> Result<FastPathAcquireResult<Self::Version>, StoreError> {
        match self.try_apply_cached(&lease.key, Acquire(lease)).await? {
            Some(granted @ Acquired::Granted { .. }) => Ok(Ok(granted)),
            _ => Ok(Err(None)),
        }
    }

    async fn renew_fast_path(&self, lease: &Lease) -> Result<Option<Duration>, StoreError> {
        match self.try_apply_cached(&lease.key, Renew(lease)).await? {
            Some(Renewed::Renewed { remaining }) => Ok(Some(remaining)),
            _ => Ok(None),
        }
    }

    async fn release_fast_path(
        &self,
        lease: &Lease,
        keep: Option<Duration>,
    ) -> Result<Option<Released>, StoreError> {
        let response = self.try_apply_cached(&lease.key, Release(lease, keep)).await?;
        Ok(response.filter(|response| *response == Released::Released))
    }
}
