//! Listing and collection. Only the key has an index, so both read the table, in ranges that fit a request's timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{Dialect, RecordRow, SqlStore, StoreResult};
use crate::lease::Record;
use crate::store::adapter::collector::{Candidates, Collectable};
use crate::store::contract::ListRequest;

impl<D: Dialect> SqlStore<D> {
    pub(super) async fn list_records(
        &self,
        ListRequest { prefix, after, limit, recent_runs: recent }: ListRequest<'_>,
    ) -> StoreResult<Vec<Record>> {
        // The server only preselects recent runs, so a small `limit` must not cause a request per rejected row.
        let page_size = if recent.is_some() { limit.max(1000) } else { limit };
        let (mut records, mut next) = (BTreeMap::new(), Some(String::new()));

        while let Some(cursor) = next.filter(|_| records.len() < limit || !D::HAS_ORDERED_RANGES) {
            let range;
            (range, next) = D::next_range(self, &cursor, prefix, after).await?;

            let (mut found, mut after) = (0, after.map(Arc::<str>::from));
            while found < limit {
                let query = D::LIST_QUERY(&self.table, &range, prefix, after.as_deref(), page_size, recent);
                let rows = self.read_rows(query).await?;

                for row in &rows {
                    let record = D::decode_record_row(row).map(RecordRow::into_record)?;
                    after = Some(Arc::clone(&record.key));
                    if record.is_listed(recent) {
                        found += 1;
                        records.insert(Arc::clone(&record.key), record);
                    }
                    if records.len() > limit {
                        records.pop_last();
                    }
                }

                if rows.len() < page_size {
                    break;
                }
            }
        }

        Ok(records.into_values().collect())
    }
}

impl<D: Dialect> Collectable for SqlStore<D> {
    type Candidate = String;

    async fn find_unused(&self, retention: Duration, cursor: &str) -> StoreResult<Candidates<String>> {
        D::find_unused(self, retention, cursor).await
    }

    async fn remove_if_unused(&self, retention: Duration, keys: Vec<String>) -> StoreResult<usize> {
        D::remove_if_unused(self, retention, &keys).await
    }
}
