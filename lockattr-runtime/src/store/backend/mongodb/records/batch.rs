//! Acquires, renews or releases many keys in one `update`, with the pipelines of the single requests.
//!
//! An `update` is atomic per document and returns only counts, so a read determines which requests were applied.

use std::sync::Arc;

use mongodb::Collection;
use mongodb::bson::{Bson, DateTime, Document, doc};
use mongodb::options::{ReadConcern, ReadPreference, ReturnDocument};

use crate::error::StoreError;
use crate::lease::Lease;
use crate::store::backend::mongodb::codec::Found;
use crate::store::backend::mongodb::connection::until_elected;
use crate::store::backend::mongodb::queries::{self, Args};
use crate::store::backend::mongodb::{MAX_TIME, MongoDbStore, documents, error};
use crate::store::support::batch::{
    self, Applied, Batch, BatchBackend, BatchKind, BatchResult, Batcher, Route,
};

type Records = Collection<Document>;

impl BatchBackend for MongoDbStore {
    fn batcher(&self) -> &Batcher {
        &self.connection.batcher
    }

    async fn send(&self, batch: Arc<Batch>) -> BatchResult {
        let kind = batch.kind;
        let work = move |records: Records| async move {
            match (kind, batch.leases()) {
                (_, []) => Ok(Vec::new()),
                (BatchKind::Acquire, leases) => acquire(&records, leases).await,
                (BatchKind::Renew, leases) => renew(&records, leases).await,
                (BatchKind::Release, leases) => release(&records, leases).await,
            }
        };
        match kind {
            BatchKind::Release => self.connection.ask(work).await,
            // `route` retries these, unless their callers have gone.
            BatchKind::Acquire | BatchKind::Renew => self.connection.ask_once(work).await,
        }
    }

    async fn release_unbatched(&self, lease: &Lease) -> Result<bool, StoreError> {
        let owned = lease.clone();
        let pipeline = move || queries::for_one(&owned, queries::give_back);
        let before = self.step(&lease.key, pipeline, ReturnDocument::Before).await?;
        let Some(before) = before else { return Ok(false) };
        Ok(Found::read(&lease.key, &before)?.entry.owner == Some(lease.owner))
    }

    fn copy_error(error: &StoreError) -> StoreError {
        error::copy_of_election(error).unwrap_or_else(|| batch::copy_error(error))
    }
}

/// [`batch::route`], retried during an election. Also returns whether an earlier attempt may have had an effect.
pub(super) async fn route<'a>(
    store: &'a MongoDbStore,
    kind: BatchKind,
    lease: &Lease,
) -> Result<(Route<'a>, bool), StoreError> {
    until_elected(|| batch::route(store, kind, lease), |_| true).await
}

async fn acquire(records: &Records, leases: &[Lease]) -> BatchResult {
    let acquire_statement = || statement(leases, queries::take);
    if update(records, vec![acquire_statement()], "n").await? < leases.len() {
        let statements = leases.iter().map(create).chain([acquire_statement()]).collect();
        update(records, statements, "n").await.map_err(error::after_write)?;
    }
    live(records, leases).await
}

async fn renew(records: &Records, leases: &[Lease]) -> BatchResult {
    // A rejected document stops the statement, and the leases after it would look live without having been renewed.
    if update(records, vec![statement(leases, queries::prolong)], "n").await? == 0 {
        return Ok(Vec::new());
    }
    live(records, leases).await
}

/// Reads before writing: afterwards, the next holder may already have overwritten the evidence of who held the lease.
async fn release(records: &Records, leases: &[Lease]) -> BatchResult {
    // A grant that has not yet reached a majority must be released too.
    let found = read(records, leases, ReadConcern::local()).await?;
    let (mut held, mut others): (Vec<_>, Vec<_>) =
        found.into_iter().partition(|(index, found)| found.entry.owner == Some(leases[*index].owner));
    others.retain(|(index, found)| found.entry.last_owner != Some(leases[*index].owner));
    let releases: Vec<_> = held.iter().map(|(index, _)| leases[*index].clone()).collect();
    if !held.is_empty()
        && update(records, vec![statement(&releases, queries::give_back)], "nModified").await? < held.len()
    {
        let still_held = owned(records, leases).await.map_err(error::after_write)?;
        held.retain(|(index, _)| still_held.iter().all(|(other, _)| other != index));
    }
    let not_held = others.into_iter().map(|(index, _)| (index, Applied::NOT_HELD));
    Ok(held.into_iter().map(|(index, _)| (index, Applied::default())).chain(not_held).collect())
}

/// The leases that are live after a write.
async fn live(records: &Records, leases: &[Lease]) -> BatchResult {
    let applied =
        |(index, found): (usize, Found)| Some((index, Applied::new(found.entry.token, found.left()?)));
    Ok(owned(records, leases).await.map_err(error::after_write)?.into_iter().filter_map(applied).collect())
}

/// The valid records that belong to the owners of `leases`.
async fn owned(records: &Records, leases: &[Lease]) -> Result<Vec<(usize, Found)>, StoreError> {
    let mut found = read(records, leases, ReadConcern::majority()).await?;
    found.retain(|(index, found)| found.entry.owner == Some(leases[*index].owner));
    Ok(found)
}

/// The valid records of the keys of `leases`.
async fn read(
    records: &Records,
    leases: &[Lease],
    concern: ReadConcern,
) -> Result<Vec<(usize, Found)>, StoreError> {
    let pipeline = vec![doc! {"$match": filter(leases)}, queries::with_now()];
    let found = documents(records, pipeline, leases.len(), concern).await;
    let valid = |document: &Document| {
        let key = document.get_str("_id").ok()?;
        let index = leases.binary_search_by_key(&key, |lease| &lease.key).ok()?;
        Some((index, Found::read(key, document).ok()?))
    };
    Ok(found.map_err(|error| error::of_read(&error))?.iter().filter_map(valid).collect())
}

fn filter(leases: &[Lease]) -> Document {
    doc! {"_id": {"$in": leases.iter().map(|lease| &*lease.key).collect::<Vec<_>>()}}
}

fn statement(leases: &[Lease], body: fn(Args) -> Bson) -> Document {
    doc! {"q": filter(leases), "u": queries::for_each(leases, body), "multi": true}
}

/// Creates a free record if there is none.
fn create(lease: &Lease) -> Document {
    let never = DateTime::from_millis(0);
    doc! {"q": {"_id": &*lease.key}, "upsert": true, "u": {"$setOnInsert": {
        "owner": null, "last_owner": null, "token": 0_i64, "expires_at": null, "ttl": 0_i64, "granted_at": never,
        "window_end": null, "changed_at": never, "holder": {"host": "", "pid": 0_i64, "label": ""},
    }}}
}

/// Returns the response's field `count`, or zero if a document was rejected.
///
/// The driver's `update_many` lacks the time limit that `queries::MAX_REQUEST_DELAY_MILLIS` relies on.
async fn update(records: &Records, statements: Vec<Document>, count: &str) -> Result<usize, StoreError> {
    let limit = queries::millis_up(MAX_TIME);
    let command = doc! {
        "update": records.name(), "updates": statements, "ordered": false, "maxTimeMS": limit,
        "writeConcern": {"w": "majority", "j": true, "wtimeout": limit},
    };
    let database = records.client().database(&records.namespace().db);
    let response = database.run_command(command).selection_criteria(ReadPreference::Primary.into()).await;
    let response = response.map_err(|error| error::of_request(&error))?;
    error::check_update(&response)?;
    if response.contains_key("writeErrors") {
        return Ok(0);
    }
    Ok(response.get_i32(count).ok().and_then(|count| usize::try_from(count).ok()).unwrap_or_default())
}
