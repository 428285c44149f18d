//! Lists records in pages.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;
use std::vec::IntoIter;

use tokio::time::{Instant, sleep};
use zookeeper_client::{Client, Error};

use super::{Revision, ZooKeeperCells, record_from_response, to_cell};
use crate::error::StoreError;
use crate::store::adapter::cells::Cell;
use crate::store::backend::zookeeper::codec;

/// How long a cursor is kept for the next page.
const CURSOR_TTL: Duration = Duration::from_secs(5);

/// The keys that a paged scan has yet to return, cached so that the next page need not list all directories again.
///
/// It does no harm if the cached keys are outdated. Each record is read when its page is requested, ZooKeeper rejects
/// the removal of a record that was written since, and a paged scan may miss keys that are added during it anyway.
pub(crate) struct ScanCursor {
    prefix: String,
    /// The last key of the previous page, which the request for the next page passes as `after`.
    after: String,
    keys: IntoIter<(String, i32)>,
    created_at: Instant,
}

impl ZooKeeperCells {
    fn cursors(&self) -> MutexGuard<'_, Vec<ScanCursor>> {
        self.cursors.lock()
    }

    /// Removes the latest cursor that matches, and returns its remaining keys, each with its directory's removal count.
    fn resume_cursor(&self, prefix: &str, after: &str) -> Option<IntoIter<(String, i32)>> {
        let mut cursors = self.cursors();
        let latest = cursors.iter().rposition(|cursor| cursor.prefix == prefix && cursor.after == after)?;
        Some(cursors.remove(latest).keys)
    }

    /// Keeps a cursor for a limited time, since the next page may never be requested.
    fn save_cursor(self: &Arc<Self>, cursor: ScanCursor) {
        self.cursors().push(cursor);
        let records = Arc::downgrade(self);
        tokio::spawn(async move {
            sleep(CURSOR_TTL).await;
            if let Some(records) = records.upgrade() {
                records.cursors().retain(|cursor| cursor.created_at.elapsed() < CURSOR_TTL);
            }
        });
    }

    /// Implements [`Cells::scan`](crate::store::Cells::scan): returns one page of the keys with `prefix`, in order.
    pub(crate) async fn scan(
        self: &Arc<Self>,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Revision>)>, StoreError> {
        let mut keys = if let Some(cursor) = after.and_then(|after| self.resume_cursor(prefix, after)) {
            cursor
        } else {
            let mut keys = self.list_keys_with_removal_counts().await?;
            keys.retain(|(key, _)| key.starts_with(prefix) && after.is_none_or(|after| **key > *after));
            keys.sort_unstable();
            keys.into_iter()
        };

        let mut page = Vec::new();
        // Some records may have been removed since their keys were listed, so keep reading until the page is full.
        while page.len() < limit && keys.len() > 0 {
            let chunk: Arc<[_]> = keys.by_ref().take(limit - page.len()).collect();
            let request = |client: Client| {
                let (records, chunk) = (Arc::clone(self), Arc::clone(&chunk));
                async move { records.read_cells(&client, &chunk).await }
            };
            page.extend(self.connection.send_idempotent(request).await?);
        }

        if let Some((last, _)) = page.last() {
            self.save_cursor(ScanCursor {
                prefix: prefix.to_owned(),
                after: last.clone(),
                keys,
                created_at: Instant::now(),
            });
        }

        Ok(page)
    }

    pub(crate) async fn count(&self) -> Result<usize, StoreError> {
        let request = |client: Client| {
            let path = self.codec.records_path();
            async move {
                let Some(stat) = client.check_stat(&path).await? else { return Ok(0) };
                let directories = stat.num_children.try_into().unwrap_or_default();
                Ok(client.count_descendants_number(&path).await?.saturating_sub(directories))
            }
        };
        self.connection.send_idempotent(request).await
    }

    /// Lists all keys that have a record, each with the `Revision::directory_removals` count of its directory.
    async fn list_keys_with_removal_counts(&self) -> Result<Vec<(String, i32)>, StoreError> {
        let records = self.codec.records_path();
        let request = |client: Client| {
            let records = records.clone();
            async move {
                let synced = client.sync("/");
                let directories = client.list_children(&records);
                synced.await?;
                let directories = match directories.await {
                    Err(Error::NoNode) => Vec::new(),
                    directories => directories?,
                };

                // Send the requests for all directories before awaiting any, so that they are pipelined.
                let lists: Vec<_> = directories
                    .iter()
                    .map(|directory| client.get_children(&format!("{records}/{directory}")))
                    .collect();

                let mut keys = Vec::new();
                for list in lists {
                    let (names, stat) = list.await?;
                    keys.extend(
                        names.iter().filter_map(|name| Some((codec::decode_key(name)?, stat.version))),
                    );
                }
                Ok(keys)
            }
        };

        self.connection.send_idempotent(request).await
    }

    async fn read_cells(
        &self,
        client: &Client,
        keys: &[(String, i32)],
    ) -> Result<Vec<(String, Cell<Revision>)>, Error> {
        let requests = keys.iter().map(|(key, _)| {
            (client.get_data(&self.codec.record_path(key)), client.check_stat(&self.codec.marker_path(key)))
        });
        let mut cells = Vec::new();
        for ((key, removals), (record, mark)) in keys.iter().zip(requests.collect::<Vec<_>>()) {
            let (record, mark) = (record_from_response(record.await)?, mark.await?);
            if let Some((bytes, record)) = record {
                let mark = mark.map(|stat| stat.ephemeral_owner);
                let revision =
                    Revision { directory_removals: *removals, record: Some(record), marker_session: mark };
                cells.push((key.clone(), to_cell(bytes, revision)));
            }
        }
        Ok(cells)
    }
}
