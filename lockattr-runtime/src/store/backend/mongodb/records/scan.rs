//! The operations that search the collection: listing locks, and deleting idle records.

use std::time::Duration;

use mongodb::IndexModel;
use mongodb::bson::{Bson, doc};
use mongodb::options::ReadConcern;

use crate::error::StoreError;
use crate::lease::Record;
use crate::store::backend::mongodb::codec::LockDocument;
use crate::store::backend::mongodb::{MongoDbStore, error, queries};

/// How many records one request of `collect` deletes.
const COLLECT_BATCH_SIZE: usize = 1000;

impl MongoDbStore {
    pub(in crate::store::backend::mongodb) async fn list_records(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
        recent: Option<Duration>,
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
            if found.len() < page_size || after.is_none() {
                break;
            }
        }
        records.truncate(limit);
        Ok(records)
    }

    pub(in crate::store::backend::mongodb) async fn delete_idle(
        &self,
        retention: Duration,
        limit: usize,
    ) -> Result<usize, StoreError> {
        let by_age = IndexModel::builder().keys(doc! {"changed_at": 1}).build();
        let indexed = self.connection.send_with_election_retry(|collection| async move {
            collection.create_index(by_age).await.map_err(|error| error::read_only_request_error(&error))
        });
        // Ignore a failure: creating the index needs an extra privilege, and without it the server just scans.
        indexed.await.ok();
        let mut removed = 0;
        while removed < limit {
            let batch_size = COLLECT_BATCH_SIZE.min(limit - removed);
            let pipeline = vec![
                doc! {"$match": queries::idle_filter(&"$$NOW".into(), retention)},
                doc! {"$limit": i64::try_from(batch_size).unwrap_or(i64::MAX)},
                doc! {"$project": {"now": "$$NOW"}},
            ];
            let found = self.aggregate(pipeline, batch_size, ReadConcern::local()).await?;
            let Some(now) = found.first().and_then(|found| found.get("now")).cloned() else { break };
            let keys: Vec<Bson> = found.into_iter().filter_map(|mut found| found.remove("_id")).collect();
            // The deletion checks again that each record is idle. MongoDB 4.4 has no `$$NOW` in a deletion, so this
            // uses the time of the search above. Using that earlier time is safe: it can only delete fewer records.
            let mut filter = queries::idle_filter(&now, retention);
            filter.insert("_id", doc! {"$in": keys});
            let deleted = self.connection.send_with_election_retry(|collection| async move {
                collection.delete_many(filter).await.map_err(|error| error::request_error(&error))
            });
            let deleted = usize::try_from(deleted.await?.deleted_count).unwrap_or(usize::MAX);
            if deleted == 0 {
                break;
            }
            removed += deleted;
        }
        Ok(removed)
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
