//! Implements [`Store`] on top of [`Cells`].

use std::error::Error as _;
use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::cancellation::drop_if_abandoned;
use super::records::CellStoreInner;
use super::{Cells, ScanPage};
use crate::error::StoreError;
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Owner, Record, Released, Renewed, Reopened,
};
use crate::store::adapter::cas::CasBackend;
use crate::store::adapter::dispatched::{self, DispatchedStore};
use crate::store::contract::{Audit, Feature, Store, TtlRange, Watch};
use crate::store::dispatch::{Dispatcher, Priority};
use crate::store::rules::clock::Clock;

/// How many records one request reads.
const SCAN_PAGE_SIZE: usize = 1000;

/// An adapter that implements [`Store`] on top of [`Cells`].
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::Locker;
/// use lockattr::store::{CellStore, Cells};
///
/// fn locker(cells: impl Cells) -> Locker {
///     Locker::new(CellStore::new(cells))
/// }
/// ```
///
/// Acquiring a free key takes two requests, or one if this process used it last. A renewal or release takes
/// one. Clones share a cache of recently seen records, so create one store per process and clone it.
///
/// Lease expiry does not depend on wall clocks. A key's first token, minimum holds, `once_per` windows,
/// [`collect`](Store::collect) and the `lock_delay` after an unobserved crash do, so keep clock skew between
/// machines within a few seconds. A `once_per` grant that lies further in the future is logged as a warning.
///
/// A key shared by multiple processes uses a second cell, `KEY:timer:HASH`, to expire crashed holders.
pub struct CellStore<C: Cells> {
    inner: Arc<CellStoreInner<C>>,
    /// Runs the store's operations on the keeper. Only built-in stores have one.
    dispatcher: Option<Dispatcher>,
    /// Caches [`Cells::has_watch`].
    has_watch: Arc<OnceLock<bool>>,
}

impl<C: Cells> Clone for CellStore<C> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            dispatcher: self.dispatcher.clone(),
            has_watch: Arc::clone(&self.has_watch),
        }
    }
}

impl<C: Cells> fmt::Debug for CellStore<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CellStore").field(&self.cells().name()).finish()
    }
}

impl<C: Cells> CellStore<C> {
    /// Creates a store on top of `cells` without sending any request.
    #[must_use]
    pub fn new(cells: C) -> Self {
        Self::with_clock(cells, Clock::default())
    }

    pub(crate) fn with_clock(cells: C, clock: Clock) -> Self {
        Self {
            inner: Arc::new(CellStoreInner::new(cells, clock)),
            dispatcher: None,
            has_watch: Arc::default(),
        }
    }

    /// Runs whole operations on the `dispatcher` through which the cells send their requests.
    pub(crate) fn with_dispatcher(self, dispatcher: Dispatcher) -> Self {
        Self { dispatcher: Some(dispatcher), ..self }
    }

    /// Returns the underlying key-value store.
    #[must_use]
    pub fn cells(&self) -> &C {
        &self.inner.cells
    }

    /// Returns the next keys in byte order, and whether they are the last.
    async fn scan_page_and_is_last(
        &self,
        prefix: &str,
        after: Option<&str>,
    ) -> Result<(ScanPage<C::Version>, bool), StoreError> {
        let mut page = self.cells().scan(prefix, after, SCAN_PAGE_SIZE).await?;
        if self.cells().scans_in_order() {
            // A server may return fewer keys than requested, so only an empty page is the last.
            let is_last = page.is_empty();
            return Ok((page, is_last));
        }
        page.retain(|(key, _)| key.starts_with(prefix) && Some(key.as_str()) > after);
        page.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok((page, true))
    }

    async fn list_records(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
        recent: Option<Duration>,
    ) -> Result<Vec<Record>, StoreError> {
        let is_first_page = after.is_none();
        let (mut found, mut after, mut unreadable) = (Vec::new(), after.map(str::to_owned), None);
        while found.len() < limit {
            let (page, is_last) = self.scan_page_and_is_last(prefix, after.as_deref()).await?;
            after = page.last().map(|(key, _)| key.clone());
            for (key, cell) in page {
                match self.inner.snapshot_from_scan(&key, cell) {
                    Ok(snapshot) => found.push(snapshot.record.to_record(key.into(), snapshot.at)),
                    Err(error) => {
                        let why = error.source().map(tracing::field::display);
                        tracing::warn!(store = self.name(), why, "skipping a key with an unreadable record");
                        unreadable.get_or_insert(error);
                    }
                }
            }
            found.retain(|record| record.is_listed(recent));
            if is_last {
                break;
            }
        }
        found.truncate(limit);
        match unreadable {
            // An empty list would wrongly suggest that nothing is locked.
            Some(error) if is_first_page && found.is_empty() => Err(error),
            _ => Ok(found),
        }
    }
}

impl<C: Cells> DispatchedStore for CellStore<C> {
    fn cas_backend(&self) -> &impl CasBackend {
        &*self.inner
    }

    fn dispatcher(&self) -> Option<&Dispatcher> {
        self.dispatcher.as_ref()
    }

    /// Does not make a release wait for its owner's acquisitions. On this store a release changes the cell's version,
    /// so an acquisition that arrives late fails with a conflict.
    fn acquisition_priority(_: Owner) -> Priority {
        Priority::Other
    }
}

impl<C: Cells> Store for CellStore<C> {
    fn name(&self) -> &'static str {
        self.cells().name()
    }

    fn finishes_cancelled_requests(&self) -> bool {
        true
    }

    fn location(&self) -> Option<String> {
        self.cells().location()
    }

    fn default_prefix(&self) -> &'static str {
        self.cells().default_prefix()
    }

    fn ttl_range(&self) -> TtlRange {
        self.cells().ttl_range()
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Watch => *self.has_watch.get_or_init(|| self.cells().has_watch()),
            _ => feature.is_supported_by_rules(),
        }
    }

    fn offsets_windows(&self) -> bool {
        true
    }

    fn supports_rerun_failed(&self) -> bool {
        true
    }

    fn keeps_late_success(&self) -> bool {
        true
    }

    async fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        let acquisition = dispatched::acquire(self, lease);
        if self.dispatcher.is_some() { acquisition.await } else { drop_if_abandoned(acquisition).await }
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let acquisition = dispatched::acquire_many(self, leases);
        if self.dispatcher.is_some() { acquisition.await } else { drop_if_abandoned(acquisition).await }
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        dispatched::renew(self, lease).await
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        dispatched::release(self, lease, keep).await
    }

    async fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        dispatched::release_many(self, leases, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        let snapshot = self.inner.read_without_writing(key).await?;
        // A key that was requested but never granted has no token.
        Ok((snapshot.record.token > 0).then(|| snapshot.record.to_record(key.into(), snapshot.at)))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        self.list_records(prefix, after, limit, None).await
    }

    async fn list_with_recent_runs(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
        within: Duration,
    ) -> Result<Option<Vec<Record>>, StoreError> {
        self.list_records(prefix, after, limit, Some(within)).await.map(Some)
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        dispatched::force_release(self, key, token).await
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        dispatched::reopen(self, key, token).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        let (mut removed, mut after) = (0, None::<String>);
        while removed < limit {
            let (page, is_last) = self.scan_page_and_is_last("", after.as_deref()).await?;
            after = page.last().map(|(key, _)| key.clone());
            for (key, cell) in page {
                // Some stores represent a deleted key as an empty value, so there is nothing left to remove.
                if cell.bytes.is_empty() {
                    continue;
                }
                // Skip unrelated data that other applications keep in the same store.
                let Ok(snapshot) = self.inner.snapshot_from_scan(&key, cell) else { continue };
                if removed < limit
                    && snapshot.record.is_collectable(retention, snapshot.at)
                    && self.inner.remove_if_unchanged(&key, &snapshot).await?
                {
                    removed += 1;
                }
            }
            if is_last {
                break;
            }
        }
        Ok(removed)
    }

    fn watch(&self) -> Option<Watch> {
        self.cells().watch()
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.cells().audit().await
    }
}
