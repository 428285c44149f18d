//! Reads and conditionally replaces documents, so that the rules in `rules::ops` can be applied to them.

mod batch;
mod requests;
mod scan;

use std::time::Duration;

use mongodb::bson::{Bson, DateTime, Document, bson, doc};
use mongodb::options::{ReadConcern, ReturnDocument};

use super::codec::LockDocument;
use super::queries::{
    self, LEFT_AT_FIELD, LeaseExpressions, ROOT_DOCUMENT, date_from_millis, encode_owner, encode_token,
    millis_rounded_up, replace_pipeline_with_time_vars,
};
use super::{COMMAND_TIMEOUT, MongoDbStore, error};
use crate::error::StoreError;
use crate::lease::{Lease, Owner, Released};
use crate::store::adapter::cas::{CasBackend, CasResult, FastPathAcquireResult, Sequencer, Snapshot};
use crate::store::dispatch::Priority;
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::WatchEvent;
use crate::store::rules::record_data::RecordData;
use crate::store::support::batch::{AppliedRequest, BatchAttempt, BatchKind, try_fast_release};
use crate::time::Moment;

impl CasBackend for MongoDbStore {
    /// Documents have no version number: a conditional write compares the record's own fields instead.
    type Version = ();

    const WINDOW_RESOLUTION: Duration = Duration::from_millis(1);

    fn sequencer(&self) -> &Sequencer {
        &self.connection.sequencer
    }

    async fn read(&self, key: &str) -> Result<Snapshot<()>, StoreError> {
        // Read with `majority`: an operation that needs no write bases its response on this read alone, so a failover
        // must not roll the record back.
        let mut found = self.read_document(key, ReadConcern::majority()).await?;
        if found.is_none() && matches!(Priority::current(), Priority::Acquisition(_)) {
            // An acquisition needs the server's time, which a read returns only as part of a document. So create a free
            // record. That also waits for a majority if another request has just done so.
            let created = self.find_and_modify(key, insert_if_absent_pipeline, ReturnDocument::After).await?;
            found = created.map(|document| LockDocument::decode(key, &document)).transpose()?;
        }
        let (record, at) = found.map_or_default(|found| (found.record, found.server_time));
        Ok(Snapshot { record, version: (), at })
    }

    async fn compare_and_swap(
        &self,
        key: &str,
        snapshot: &Snapshot<()>,
        after: &RecordData,
        event: Option<&WatchEvent>,
    ) -> Result<CasResult, StoreError> {
        // A zero time means that the read found no document, and so got no server time. A lease computed from that time
        // would have expired in 1970.
        if snapshot.at.wall.is_zero() {
            return Ok(CasResult::Conflict);
        }
        let (filter, mut update) =
            (unchanged_filter(key, &snapshot.record), encode_record_with_changed_at(after, snapshot.at));
        if after.expires.is_some() && matches!(event, Some(WatchEvent::Freed(_))) {
            update.insert(LEFT_AT_FIELD, encode_date(Some(snapshot.at.now)));
        }
        let update = doc! {"$set": update};
        self.connection
            .send_with_election_retry(|collection| async move {
                match collection.find_one_and_update(filter, update).max_time(COMMAND_TIMEOUT).await {
                    Ok(Some(_)) => Ok(CasResult::Written),
                    Ok(None) => Ok(CasResult::Conflict),
                    Err(error) if error::is_conflict(&error) => Ok(CasResult::Conflict),
                    Err(error) => Err(error::request_error(&error)),
                }
            })
            .await
    }

    async fn acquire_fast_path(&self, lease: &Lease) -> Result<FastPathAcquireResult<()>, StoreError> {
        let is_held_by_other =
            |found: &LockDocument| found.record.expires.is_some() && found.record.owner != Some(lease.owner);
        let to_snapshot =
            |found: LockDocument| Snapshot { record: found.record, version: (), at: found.server_time };
        Ok(acquire_or_renew_by_pipeline(self, BatchKind::Acquire, lease, queries::acquire_expr)
            .await?
            .map(|applied| applied.into_grant(lease))
            .map_err(|found| found.filter(is_held_by_other).map(to_snapshot)))
    }

    async fn renew_fast_path(&self, lease: &Lease) -> Result<Option<Duration>, StoreError> {
        Ok(acquire_or_renew_by_pipeline(self, BatchKind::Renew, lease, queries::renew_expr)
            .await?
            .ok()
            .map(|applied| applied.remaining_ttl))
    }

    async fn release_fast_path(
        &self,
        lease: &Lease,
        keep: Option<Duration>,
    ) -> Result<Option<Released>, StoreError> {
        try_fast_release(self, lease, keep).await
    }
}

/// Runs the acquisition or renewal expression `body` on the key's document, in a batch or alone. If the owner holds the
/// key afterwards, returns the last fencing token and the time remaining on the lease; otherwise the document.
async fn acquire_or_renew_by_pipeline(
    store: &MongoDbStore,
    kind: BatchKind,
    lease: &Lease,
    body: fn(LeaseExpressions) -> Bson,
) -> Result<Result<AppliedRequest, Option<LockDocument>>, StoreError> {
    let (_in_progress, is_unknown) = match batch::try_batch(store, kind, lease).await? {
        (BatchAttempt::Batched(applied), _) => return Ok(Ok(applied)),
        (BatchAttempt::Unbatched(in_progress), is_unknown) => (in_progress, is_unknown),
    };
    let owned = lease.clone();
    let pipeline = move || queries::pipeline_for_lease(&owned, body);
    let document = store.find_and_modify(&lease.key, pipeline, ReturnDocument::After).await;
    let document =
        document.map_err(|error| if is_unknown { error::into_unknown_outcome(error) } else { error })?;
    let found = document.map(|document| LockDocument::decode(&lease.key, &document)).transpose()?;
    let held = found.as_ref().filter(|found| found.record.owner == Some(lease.owner));
    Ok(held
        .and_then(|found| Some(AppliedRequest::new(found.record.token, found.remaining_ttl()?)))
        .ok_or(found))
}

/// An update pipeline that creates a free record if the key has no document. `granted_at` is zero, because the first
/// version of this store treats any grant time within a `once_per` window as having used that window.
fn insert_if_absent_pipeline() -> Vec<Document> {
    let free = bson!({
        "_id": "$_id", "owner": null, "last_owner": null, "token": {"$literal": 0_i64}, "expires_at": null,
        "ttl": {"$literal": 0_i64}, "granted_at": date_from_millis(0_i64.into()), "window_end": null,
        "changed_at": date_from_millis("$$now".into()), "holder": {"$literal": {"host": "", "pid": 0_i64, "label": ""}},
    });
    replace_pipeline_with_time_vars(
        bson!({"$cond": [{"$eq": [ROOT_DOCUMENT, {"_id": "$_id"}]}, free, ROOT_DOCUMENT]}),
    )
}

/// Matches the record of `key` if it still equals `record`.
fn unchanged_filter(key: &str, record: &RecordData) -> Document {
    doc! {
        "_id": key, "owner": encode_optional_owner(record.owner), "token": encode_token(record.token),
        "expires_at": encode_date(record.expires), "holder.label": &record.holder.label,
    }
}

fn encode_record_with_changed_at(record: &RecordData, at: ClockReading) -> Document {
    doc! {
        "owner": encode_optional_owner(record.owner), "last_owner": encode_optional_owner(record.last_owner), "token": encode_token(record.token),
        "expires_at": encode_date(record.expires), "ttl": millis_rounded_up(record.ttl), "granted_at": encode_date(Some(record.granted)),
        "window_end": encode_date((!record.window_end.is_zero()).then(|| Moment::default() + record.window_end)),
        "changed_at": encode_date(Some(at.now)),
        "holder": {
            "host": &record.holder.host, "pid": i64::from(record.holder.pid), "label": &record.holder.label,
        },
    }
}

fn encode_optional_owner(owner: Option<Owner>) -> Bson {
    owner.map_or(Bson::Null, encode_owner)
}

/// Encodes a time of the server's clock as a BSON date.
fn encode_date(moment: Option<Moment>) -> Bson {
    let millis = |moment: Moment| millis_rounded_up(moment.since(Moment::default()));
    moment.map_or(Bson::Null, |moment| Bson::DateTime(DateTime::from_millis(millis(moment))))
}
