//! The operations that search the collection: listing locks, and deleting idle records.

use std::time::Duration;

use mongodb::IndexModel;
use mongodb::bson::{Bson, Document, doc};
use mongodb::options::ReadConcern;

use crate::error::StoreError;
use crate::lease::Record;
use crate::store::adapter::collector::{Candidates, Collectable};
use crate::store::backend::mongodb::codec::LockDocument;
use crate::store::backend::mongodb::{MongoDbStore, error, queries};
use crate::store::contract::ListRequest;

/// Documents are stored in the order of their insertion, so each one of a range may need its own read from disk.
const RECORDS_PER_RANGE: usize = 2000;

impl MongoDbStore {
    pub(in crate::store::backend::mongodb) async fn list_records(
        &self,
        ListRequest { prefix, after, limit, recent_runs: recent }: ListRequest<'_>,
    ) -> Result<Vec<Record>, StoreError> {
        // The server only preselects recent runs, so a small `limit` must not cause a request per rejected document.
        let page_size = if recent.is_some() { limit.max(1000) } else { limit };
        let (mut records, mut after) = (Vec::new(), after.map(str::to_owned));

        while records.len() < limit {
            let mut range = match after.as_deref() {
                Some(after) if after >= prefix => doc! {"$gt": after},
                _ => doc! {"$gte": prefix},
            };
            if let Some(end) = prefix_upper_bound(prefix) {
                range.insert("$lt", end);
            }
            let range_end = self.limit_range(&mut range).await?;

            let pipeline = vec![
                doc! {"$match": {"_id": range}},
                doc! {"$sort": {"_id": 1}},
                doc! {"$match": queries::list_filter(recent)},
                doc! {"$limit": i64::try_from(page_size).unwrap_or(i64::MAX)},
                queries::server_time_stage(),
            ];
            let found = self.aggregate(pipeline, page_size, ReadConcern::local()).await?;

            let page = found.iter().filter_map(|document| {
                let key = document.get_str("_id").ok()?;
                let found = LockDocument::decode(key, document).ok()?;
                Some(found.record.to_record(key.into(), found.server_time))
            });
            records.extend(page.filter(|record| record.is_listed(recent)));

            after = found.last().and_then(|document| document.get_str("_id").ok()).map(str::to_owned);
            if found.len() < page_size {
                after = range_end;
            }
            if after.is_none() {
                break;
            }
        }

        records.truncate(limit);
        Ok(records)
    }

    /// Shortens a `range` of keys to what one request may read, using only the index. Returns its last key if it did.
    async fn limit_range(&self, range: &mut Document) -> Result<Option<String>, StoreError> {
        let pipeline = vec![
            doc! {"$match": {"_id": range.clone()}},
            doc! {"$sort": {"_id": 1}},
            doc! {"$project": {"_id": 1}},
            doc! {"$skip": i64::try_from(RECORDS_PER_RANGE - 1).unwrap_or(i64::MAX)},
            doc! {"$limit": 1},
        ];
        let found = self.aggregate(pipeline, 1, ReadConcern::local()).await?;
        let end = found.first().and_then(|document| document.get_str("_id").ok());
        Ok(end.inspect(|end| _ = range.insert("$lte", end)).map(str::to_owned))
    }

    /// Returns whether records are indexed by age. Creating that index needs an extra privilege.
    async fn ensure_age_index(&self) -> bool {
        let by_age = IndexModel::builder().keys(doc! {"changed_at": 1}).build();
        let indexed = self.connection.send_with_election_retry(|collection| async move {
            collection.create_index(by_age).await.map_err(|error| error::read_only_request_error(&error))
        });
        indexed.await.is_ok()
    }
}

impl Collectable for MongoDbStore {
    /// The key, and the server's time of the search.
    type Candidate = Document;

    async fn find_unused(
        &self,
        retention: Duration,
        cursor: &str,
    ) -> Result<Candidates<Document>, StoreError> {
        let filter = doc! {"$match": queries::idle_filter(&"$$NOW".into(), retention)};
        let limit = doc! {"$limit": i64::try_from(RECORDS_PER_RANGE).unwrap_or(i64::MAX)};
        let (mut pipeline, next) = if cursor.is_empty() && self.ensure_age_index().await {
            (vec![filter, limit], None)
        } else {
            let mut range = doc! {"$gt": cursor};
            let next = self.limit_range(&mut range).await?;
            // With the filter first, an age index that is finished meanwhile could be read whole for each range.
            (vec![doc! {"$match": {"_id": range}}, limit, filter], next)
        };
        pipeline.push(doc! {"$project": {"now": "$$NOW"}});
        let found = self.aggregate(pipeline, RECORDS_PER_RANGE, ReadConcern::local()).await?;
        let next = next.or_else(|| (found.len() == RECORDS_PER_RANGE).then(|| cursor.to_owned()));
        Ok((found, next))
    }

    async fn remove_if_unused(&self, retention: Duration, found: Vec<Document>) -> Result<usize, StoreError> {
        let Some(now) = found.first().and_then(|found| found.get("now")) else { return Ok(0) };
        // MongoDB 4.4 has no `$$NOW` in a deletion. The earlier time of the search is safe: it can only delete fewer records.
        let mut filter = queries::idle_filter(now, retention);
        let keys: Vec<Bson> = found.into_iter().filter_map(|mut found| found.remove("_id")).collect();
        filter.insert("_id", doc! {"$in": keys});
        let deleted = self.connection.send_with_election_retry(|collection| async move {
            collection.delete_many(filter).await.map_err(|error| error::request_error(&error))
        });
        Ok(usize::try_from(deleted.await?.deleted_count).unwrap_or(usize::MAX))
    }
}

/// The exclusive upper bound of the strings that begin with `prefix`, if there is one.
fn prefix_upper_bound(prefix: &str) -> Option<String> {
    let mut end = prefix.to_owned();
    while let Some(last) = end.pop() {
        let next = if last == '\u{D7FF}' { Some('\u{E000}') } else { char::from_u32(u32::from(last) + 1) };
        if let Some(next) = next {
            end.push(next);
            return Some(end);
        }
    }
    None
}
