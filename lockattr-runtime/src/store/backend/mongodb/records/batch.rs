//! Acquires, renews or releases many keys in one `update` command, using the same expressions as unbatched requests.
//!
//! An `update` is atomic per document and returns only counts, so a separate read determines which requests were
//! applied.

use std::collections::HashSet;
use std::sync::Arc;

use mongodb::Collection;
use mongodb::bson::{Bson, DateTime, Document, doc};
use mongodb::options::{Acknowledgment, ReadConcern, ReadPreference, ReturnDocument};

use super::requests::run_aggregation;
use crate::error::StoreError;
use crate::lease::Lease;
use crate::store::backend::mongodb::codec::LockDocument;
use crate::store::backend::mongodb::connection::retry_during_election;
use crate::store::backend::mongodb::queries::{self, LeaseExpressions};
use crate::store::backend::mongodb::{COMMAND_TIMEOUT, MongoDbStore, error};
use crate::store::support::batch::{
    self, AppliedRequest, Batch, BatchAttempt, BatchBackend, BatchKind, BatchResult, Batcher,
};

type LockCollection = Collection<Document>;

impl BatchBackend for MongoDbStore {
    fn batcher(&self) -> &Batcher {
        &self.connection.batcher
    }

    async fn send(&self, batch: Arc<Batch>) -> BatchResult {
        let kind = batch.op.kind();
        let work = move |records: LockCollection| async move {
            match (kind, batch.get_or_take_leases()) {
                (_, []) => Ok(Vec::new()),
                (BatchKind::Acquire, leases) => acquire(&records, leases).await,
                (BatchKind::Renew, leases) => renew(&records, leases).await,
                (BatchKind::Release | BatchKind::ReleaseWithMinHold, leases) => {
                    release(&records, kind, leases).await
                }
            }
        };
        match kind {
            BatchKind::Release | BatchKind::ReleaseWithMinHold => {
                self.connection.send_with_election_retry(work).await
            }
            // No retry here: after an election, each caller that is still waiting retries its own request in
            // `try_batch`.
            BatchKind::Acquire | BatchKind::Renew => self.connection.send_without_election_retry(work).await,
        }
    }

    async fn release_unbatched(&self, kind: BatchKind, lease: &Lease) -> Result<bool, StoreError> {
        let owned = lease.clone();
        let pipeline = move || queries::pipeline_for_lease(&owned, release_expr_for(kind));
        let before = self.find_and_modify(&lease.key, pipeline, ReturnDocument::Before).await?;
        let Some(before) = before else { return Ok(false) };
        Ok(LockDocument::decode(&lease.key, &before)?.record.owner == Some(lease.owner))
    }

    fn duplicate_error(error: &StoreError) -> StoreError {
        error::clone_election_error(error).unwrap_or_else(|| error.duplicate())
    }
}

/// Sends the request in a batch, or returns that the caller must send it alone (see [`batch::send_in_batch_if_busy`]). Retries while
/// the replica set elects a primary. The `bool` is whether a failed attempt may have had an effect.
pub(super) async fn try_batch<'a>(
    store: &'a MongoDbStore,
    kind: BatchKind,
    lease: &Lease,
) -> Result<(BatchAttempt<'a>, bool), StoreError> {
    retry_during_election(|| batch::send_in_batch_if_busy(store, kind, lease), |_| true).await
}

async fn acquire(records: &LockCollection, leases: &[Lease]) -> BatchResult {
    let acquire_statement = || update_statement(leases, queries::acquire_expr);
    if bulk_update(records, vec![acquire_statement()], "n").await? < leases.len() {
        let statements = leases.iter().map(insert_if_absent_statement).chain([acquire_statement()]).collect();
        bulk_update(records, statements, "n").await.map_err(error::into_unknown_keeping_election_cause)?;
    }
    read_live_leases_after_write(records, leases).await
}

async fn renew(records: &LockCollection, leases: &[Lease]) -> BatchResult {
    // If the server rejects one document, it skips the rest of the statement. The skipped leases would look live
    // without having been renewed, so report none as renewed.
    if bulk_update(records, vec![update_statement(leases, queries::renew_expr)], "n").await? == 0 {
        return Ok(Vec::new());
    }
    read_live_leases_after_write(records, leases).await
}

fn release_expr_for(kind: BatchKind) -> fn(LeaseExpressions) -> Bson {
    if kind == BatchKind::ReleaseWithMinHold {
        queries::release_with_min_hold_expr
    } else {
        queries::release_expr
    }
}

/// Releases `leases`. Reads the records before writing, to learn which leases were held: after the write, the next
/// holder may already have overwritten that information.
async fn release(records: &LockCollection, kind: BatchKind, leases: &[Lease]) -> BatchResult {
    // Use the `local` read concern, because a grant that has not yet reached a majority must be released too.
    let documents = read_documents(records, leases, ReadConcern::local()).await?;
    let found = decode_records(&documents, leases);

    // A cancelled call releases all of its keys, including those that it never got to request.
    let existing: HashSet<_> = documents.iter().filter_map(|document| document.get_str("_id").ok()).collect();
    let missing: Vec<_> =
        (0..leases.len()).filter(|index| !existing.contains(&*leases[*index].key)).collect();
    let (mut held, mut others): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|(index, found)| found.record.owner == Some(leases[*index].owner));
    others.retain(|(index, found)| found.record.last_owner != Some(leases[*index].owner));

    let releases: Vec<_> = held.iter().map(|(index, _)| leases[*index].clone()).collect();
    if !held.is_empty()
        && bulk_update(records, vec![update_statement(&releases, release_expr_for(kind))], "nModified")
            .await?
            < held.len()
    {
        let still_held =
            read_owned_records(records, leases).await.map_err(error::into_unknown_keeping_election_cause)?;
        held.retain(|(index, _)| still_held.iter().all(|(other, _)| other != index));
    }

    let not_held = others.into_iter().map(|(index, _)| index).chain(missing);
    let not_held = not_held.map(|index| (index, AppliedRequest::NOT_HELD));
    Ok(held.into_iter().map(|(index, _)| (index, AppliedRequest::default())).chain(not_held).collect())
}

/// Reads the records after a write, and returns the token and remaining time of each of `leases` that is live.
async fn read_live_leases_after_write(records: &LockCollection, leases: &[Lease]) -> BatchResult {
    let applied = |(index, found): (usize, LockDocument)| {
        Some((index, AppliedRequest::new(found.record.token, found.remaining_ttl()?)))
    };
    Ok(read_owned_records(records, leases)
        .await
        .map_err(error::into_unknown_keeping_election_cause)?
        .into_iter()
        .filter_map(applied)
        .collect())
}

/// Reads the valid records that belong to the owners of `leases`, each with the index of its lease.
async fn read_owned_records(
    records: &LockCollection,
    leases: &[Lease],
) -> Result<Vec<(usize, LockDocument)>, StoreError> {
    let documents = read_documents(records, leases, ReadConcern::majority()).await?;
    let mut found = decode_records(&documents, leases);
    found.retain(|(index, found)| found.record.owner == Some(leases[*index].owner));
    Ok(found)
}

async fn read_documents(
    records: &LockCollection,
    leases: &[Lease],
    concern: ReadConcern,
) -> Result<Vec<Document>, StoreError> {
    let pipeline = vec![doc! {"$match": keys_filter(leases)}, queries::server_time_stage()];
    let found = run_aggregation(records, pipeline, leases.len(), concern).await;
    found.map_err(|error| error::read_only_request_error(&error))
}

/// Decodes `documents`, each with the index of its lease. Skips those that are not lock records.
fn decode_records(documents: &[Document], leases: &[Lease]) -> Vec<(usize, LockDocument)> {
    let valid = |document: &Document| {
        let key = document.get_str("_id").ok()?;
        let index = leases.binary_search_by_key(&key, |lease| &lease.key).ok()?;
        Some((index, LockDocument::decode(key, document).ok()?))
    };
    documents.iter().filter_map(valid).collect()
}

fn keys_filter(leases: &[Lease]) -> Document {
    doc! {"_id": {"$in": leases.iter().map(|lease| &*lease.key).collect::<Vec<_>>()}}
}

fn update_statement(leases: &[Lease], body: fn(LeaseExpressions) -> Bson) -> Document {
    doc! {"q": keys_filter(leases), "u": queries::pipeline_for_batch(leases, body), "multi": true}
}

/// An `update` statement that creates a free record for the key of `lease`, if the key has no document.
fn insert_if_absent_statement(lease: &Lease) -> Document {
    let never = DateTime::from_millis(0);
    doc! {"q": {"_id": &*lease.key}, "upsert": true, "u": {"$setOnInsert": {
        "owner": null, "last_owner": null, "token": 0_i64, "expires_at": null, "ttl": 0_i64, "granted_at": never,
        "window_end": null, "changed_at": never, "holder": {"host": "", "pid": 0_i64, "label": ""},
    }}}
}

/// Runs `statements` as one `update` command. Returns the number in the response field named by `count`, or zero if the
/// server rejected a document.
///
/// Uses a raw command because the driver's `update_many` cannot set the time limit that
/// `queries::MAX_REQUEST_DELAY_MILLIS` relies on.
async fn bulk_update(
    records: &LockCollection,
    statements: Vec<Document>,
    count: &str,
) -> Result<usize, StoreError> {
    let limit = queries::millis_rounded_up(COMMAND_TIMEOUT);
    let w = match records.write_concern().and_then(|concern| concern.w.as_ref()) {
        Some(Acknowledgment::Nodes(1)) => Bson::from(1),
        _ => Bson::from("majority"),
    };
    let command = doc! {
        "update": records.name(), "updates": statements, "ordered": false, "maxTimeMS": limit,
        "writeConcern": {"w": w, "j": true, "wtimeout": limit},
    };
    let database = records.client().database(&records.namespace().db);
    let response = database.run_command(command).selection_criteria(ReadPreference::Primary.into()).await;
    let response = response.map_err(|error| error::request_error(&error))?;
    error::check_update_outcome_is_known(&response)?;
    if response.contains_key("writeErrors") {
        return Ok(0);
    }
    Ok(response.get_i32(count).ok().and_then(|count| usize::try_from(count).ok()).unwrap_or_default())
}
