//! The process's connection to the file, and transactions on it.
//!
//! Invariant: a connection is used only in the process that opened it, and only while the path still leads to
//! the file that it opened. After a failure that may have left a transaction open, the connection is dropped,
//! which rolls back.

pub(crate) mod file;
pub(crate) mod path;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use sqlx::Connection as _;
use tokio::sync::{Mutex, MutexGuard};

use self::file::{DatabasePath, OpenDatabase};
use super::error;
use super::records::{self, BootClockReading};
use super::watch::{WatchedKeys, notifier};
use crate::error::StoreError;
use crate::store::adapter::collector::Collector;
use crate::store::contract::InternalInfo;
use crate::store::dispatch::{self, Dispatcher};
use crate::store::rules::clock::{Clock, ClockReading};
use crate::store::rules::group;
use crate::store::rules::ops::WatchEvent;
use crate::store::rules::record_data::RecordData;
use crate::store::support::listener::Listener;

/// The lower bound on the timeout for getting the connection, which this process's requests use one at a time. The
/// timeout is `busy_timeout` if that is longer.
const MIN_QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state shared by the clones of a store.
pub(super) struct SharedStoreState {
    pub(super) file: DatabasePath,
    pub(super) internal: InternalInfo,
    pub(super) clock: Clock,
    pub(super) boot_id: Box<str>,
    pub(super) busy_timeout: Duration,
    pub(super) handle: Mutex<Option<OpenDatabase>>,
    pub(super) dispatcher: Dispatcher,
    pub(super) watched_keys: WatchedKeys,
    pub(super) collector: Collector<String>,
    pub(super) listener: Listener,
}

impl fmt::Debug for SharedStoreState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedStoreState").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Drop for SharedStoreState {
    fn drop(&mut self) {
        if self.dispatcher.is_forked() {
            // After a fork, leak the connection instead of closing it. Its worker thread exists only in the parent
            // process, so the queue of commands for that thread may stay locked forever in the child.
            std::mem::forget(self.handle.get_mut().take());
        }
    }
}

impl SharedStoreState {
    /// Runs `rule` on the records of `keys` in one transaction. If `durable`, the commit is synced to disk.
    pub(super) async fn apply_rule<T, N: IntoIterator<Item = WatchEvent>>(
        &self,
        keys: &[Arc<str>],
        durable: bool,
        rule: impl FnOnce(&mut [RecordData], ClockReading) -> Result<(T, N), StoreError> + Send,
    ) -> Result<T, StoreError> {
        let (mut slot, mut handle) = self.take_or_reopen_database().await?;
        handle.set_sync_on_commit(durable).await.map_err(error::pre_commit_error)?;

        let rows = match records::begin_immediate_and_read_rows(&mut handle.sqlite, keys).await {
            Ok(rows) => rows,
            Err(error) => {
                if error::is_busy(&error) {
                    *slot = Some(handle);
                }
                return Err(error::pre_commit_error(error));
            }
        };

        let clock = self.read_boot_clock();
        let known = rows.decode_records(&clock)?;
        let before: Vec<_> = keys.iter().map(|key| known.get(key).cloned().unwrap_or_default()).collect();
        let mut after = before.clone();

        // If the clock went back, an expiry may be more than one TTL away. Cap it, and store the result even if the
        // rule changes nothing else: if every read capped it again from the current time, the lease would never expire.
        for entry in &mut after {
            entry.clamp_expiry_to_one_ttl(clock.time.now);
        }

        let result = rule(&mut after, clock.time).map(|(response, events)| {
            (response, events.into_iter().any(|event| matches!(event, WatchEvent::Freed(_))))
        });
        let changes = keys.iter().zip(&after).zip(&before).filter(|((_, after), before)| after != before);
        let changes: Vec<_> = changes.map(|(change, _)| change).collect();

        if result.is_err() || changes.is_empty() {
            records::rollback(&mut handle.sqlite).await?;
        } else {
            records::save_and_commit(&mut handle.sqlite, &changes, &clock).await?;
            if let Ok((_, true)) = result {
                notifier::notify_waiters_by_touching_file(handle.shm_path());
            }
        }

        self.put_back_database(&mut slot, handle)?;
        result.map(|(response, _)| response)
    }

    /// Reads a record without taking the write lock.
    pub(super) async fn read(&self, key: &str) -> Result<Option<RecordData>, StoreError> {
        let (mut slot, mut handle) = self.take_or_reopen_database().await?;
        let entries = records::read_row_without_write_lock(&mut handle.sqlite, key)
            .await?
            .decode_records(&self.read_boot_clock())?;
        self.put_back_database(&mut slot, handle)?;
        Ok(entries.into_values().next())
    }

    /// Returns those of `keys` that a waiter could now acquire: the released ones and, among those paired with `true`,
    /// the ones that have a free permit.
    ///
    /// Never reopens the file: a store that only listens must not recreate a deleted database.
    pub(super) async fn filter_available_keys(
        &self,
        keys: Vec<(Arc<str>, u32)>,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        let mut slot = self.with_queue_timeout(self.handle.lock()).await?;
        let Some(mut handle) = slot.take_if(|handle| self.file.is_same_file_as(handle)) else {
            return Err(StoreError::refused("the database connection is closed"));
        };
        let mut free = Vec::new();
        for (key, permits) in keys {
            let mut is_free = records::is_released(&mut handle.sqlite, &key).await?;
            if permits > 0 && !is_free {
                let row = records::read_row_without_write_lock(&mut handle.sqlite, &key).await?;
                let clock = self.read_boot_clock();
                let entries = row.decode_records(&clock)?;
                is_free =
                    entries.values().any(|entry| group::has_free_permit(entry, permits, clock.time.now));
            }
            if is_free {
                free.push(key);
            }
        }
        self.put_back_database(&mut slot, handle)?;
        Ok(free)
    }

    /// Locks the connection's mutex and takes the connection out of it, reopening the file if it was closed or
    /// replaced. Unless the caller passes the connection to `put_back_database`, it is dropped and thereby closed.
    pub(super) async fn take_or_reopen_database(
        &self,
    ) -> Result<(MutexGuard<'_, Option<OpenDatabase>>, OpenDatabase), StoreError> {
        let mut slot = self.with_queue_timeout(self.handle.lock()).await?;
        let handle = match slot.take() {
            Some(handle) if self.file.is_same_file_as(&handle) => handle,
            old => {
                if let Some(old) = old {
                    // Wait until the old connection has closed. While it is open, SQLite would share its state of the
                    // old write-ahead log with the new connection.
                    old.sqlite.close().await.ok();
                }
                self.file.validate_and_open_or_create(self.busy_timeout).await?
            }
        };
        Ok((slot, handle))
    }

    /// Awaits `lock`, the acquisition of the connection's mutex. Fails if this process's earlier requests keep the
    /// mutex for too long.
    async fn with_queue_timeout<T>(&self, lock: impl Future<Output = T>) -> Result<T, StoreError> {
        let lock =
            dispatch::wait_cancellable(tokio::time::timeout(self.busy_timeout.max(MIN_QUEUE_TIMEOUT), lock))
                .await;
        lock?.map_err(|_| {
            StoreError::refused(
                "timed out waiting for earlier requests from this process; check for a long transaction on the lock file, \
                 or reduce the load",
            )
        })
    }

    /// Puts back the connection that `take_or_reopen_database` took. Fails if the file was replaced or deleted in the meantime,
    /// because other processes cannot see what was written to the old file.
    pub(super) fn put_back_database(
        &self,
        slot: &mut Option<OpenDatabase>,
        handle: OpenDatabase,
    ) -> Result<(), StoreError> {
        if !self.file.is_same_file_as(&handle) {
            return Err(StoreError::unknown("the database file was replaced or deleted during the request"));
        }
        *slot = Some(handle);
        Ok(())
    }

    pub(super) fn read_boot_clock(&self) -> BootClockReading<'_> {
        BootClockReading { time: self.clock.read(), boot_id: &self.boot_id }
    }
}

#[cfg(test)]
mod tests {
    use super::super::SqliteStore;
    use super::file::query_i64;
    use crate::lease::{Lease, Owner};
    use crate::store::contract::StoreExt as _;

    use std::time::Duration;

    async fn synchronous(store: &SqliteStore) -> Option<i64> {
        let (mut slot, mut handle) = store.0.take_or_reopen_database().await.expect("it is open");
        let level = query_i64(&mut handle.sqlite, "pragma synchronous").await.ok();
        *slot = Some(handle);
        level
    }

    #[tokio::test]
    async fn once_per_windows_and_minimum_holds_are_synced_to_disk() {
        let path = std::env::temp_dir().join(format!("lockattr-{}.db", Owner::random().as_uuid()));
        let store = SqliteStore::open(&path).await.expect("the directory may be written");
        let lease = Lease::new("k", Owner::random(), Duration::from_secs(60));
        let yearly = Lease { once_per: Some(Duration::from_secs(366 * 24 * 3600)), ..lease.clone() };
        for (lease, keep, expected) in [(&lease, None, 1), (&yearly, None, 2), (&lease, Some(lease.ttl), 2)] {
            store.acquire_one(lease).await.expect("it answers");
            if keep.is_some() {
                store.release_one(lease, keep).await.expect("it answers");
            }
            assert_eq!(synchronous(&store).await, Some(expected));
        }
        let success = Lease { is_success: true, ..lease.clone() };
        for (lease, expected) in [(lease, 1), (yearly.clone_with_window_unused(), 2), (success, 2)] {
            store.release_one(&lease, None).await.expect("it answers");
            assert_eq!(synchronous(&store).await, Some(expected));
            store.release_many(&[lease], None).await.expect("it answers");
            assert_eq!(synchronous(&store).await, Some(expected));
        }
        drop(store);
        for end in ["", "-wal", "-shm"] {
            std::fs::remove_file(format!("{}{end}", path.display())).ok();
        }
    }
}
