//! Lists records, and collects the unused ones.

use std::error::Error as _;
use std::time::Duration;

use super::records::CellStoreInner;
use super::{Cell, Cells, Change, ScanPage, format};
use crate::error::StoreError;
use crate::lease::Record;

/// How many records one request reads.
const SCAN_PAGE_SIZE: usize = 1000;

impl<C: Cells> CellStoreInner<C> {
    /// Returns the next keys in byte order, and whether they are the last.
    async fn scan_page_and_is_last(
        &self,
        prefix: &str,
        after: Option<&str>,
    ) -> Result<(ScanPage<C::Version>, bool), StoreError> {
        let mut page = self.cells.scan(prefix, after, SCAN_PAGE_SIZE).await?;
        if self.cells.scans_in_order() {
            // A server may return fewer keys than requested, so only an empty page is the last.
            let is_last = page.is_empty();
            return Ok((page, is_last));
        }
        page.retain(|(key, _)| key.starts_with(prefix) && Some(key.as_str()) > after);
        page.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        Ok((page, true))
    }

    pub(super) async fn list_records(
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
                match self.snapshot_from_scan(&key, cell) {
                    Ok(snapshot) => found.push(snapshot.record.to_record(key.into(), snapshot.at)),
                    Err(error) => {
                        let why = error.source().map(tracing::field::display);
                        tracing::warn!(
                            store = self.cells.name(),
                            why,
                            "skipping a key with an unreadable record"
                        );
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

    pub(super) async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        let Some(keys) = self.cells.keys_unwritten_for(retention).await? else {
            return self.collect_by_scanning(retention, limit).await;
        };
        let (mut removed, wall) = (0, self.clock.read().wall);
        for key in keys.iter().filter(|key| self.cache.uncollectable_until(key) <= wall) {
            if removed == limit {
                break;
            }
            let cell = match self.read_with_retry(key).await {
                // One forbidden or archived key must not keep all later ones forever.
                Err(error) if !error.is_retryable() => continue,
                result => result?,
            };
            // Otherwise every collection would read a monthly job's record, and other applications' data.
            match format::decode(&cell.bytes).map_or(Duration::MAX, |stored| stored.record.window_end) {
                until if wall < until => self.cache.set_uncollectable_until(key, until),
                _ => removed += usize::from(self.remove_if_unused(key, cell, retention).await?),
            }
        }
        Ok(removed)
    }

    async fn collect_by_scanning(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        let (mut removed, mut after) = (0, None::<String>);
        while removed < limit {
            let (page, is_last) = self.scan_page_and_is_last("", after.as_deref()).await?;
            after = page.last().map(|(key, _)| key.clone());
            for (key, cell) in page {
                removed +=
                    usize::from(removed < limit && self.remove_if_unused(&key, cell, retention).await?);
            }
            if is_last {
                break;
            }
        }
        Ok(removed)
    }

    async fn remove_if_unused(
        &self,
        key: &str,
        cell: Cell<C::Version>,
        retention: Duration,
    ) -> Result<bool, StoreError> {
        // Some stores represent a deleted key as an empty value, so there is nothing left to remove.
        if cell.bytes.is_empty() {
            return Ok(false);
        }
        // Skip unrelated data that other applications keep in the same store.
        let Ok(snapshot) = self.snapshot_from_scan(key, cell) else { return Ok(false) };
        let removal = Change::new(&[], None, false);
        Ok(snapshot.record.is_collectable(retention, snapshot.at)
            && self.cells.replace(key, &snapshot.version.cell_version, removal).await?.is_some())
    }
}
