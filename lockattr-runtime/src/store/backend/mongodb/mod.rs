//! The MongoDB store: one document per key, in a dedicated collection.
//!
//! Invariant: a document is changed by one `findAndModify` or a batched update. Either its pipeline decides using the
//! server's clock, or its filter checks the fields on which `rules::ops` based its decision.

mod audit;
pub(crate) mod codec;
mod connection;
mod error;
mod options;
mod queries;
mod records;
mod url;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::{Bson, Document, doc, oid::ObjectId};
use mongodb::error::Error;
use mongodb::options::{ReadConcern, ReturnDocument, WriteConcern};
use mongodb::{Collection, IndexModel};

use self::codec::LockDocument;
use self::connection::Connection;
pub use self::options::MongoDbOptions;
use crate::error::{LockError, StoreError};
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Owner, Record, RecordState, Released, Renewed,
    Reopened,
};
use crate::store::adapter::dispatched::{self, DispatchedStore};
use crate::store::adapter::{cas, waitlist};
use crate::store::contract::{Audit, Feature, Store, WaitlistRequest, WaitlistStatus, Watch};
use crate::store::dispatch::{Dispatcher, Priority};
use crate::store::support::listener::Listener;
use crate::store::support::tls;

/// How long the server may work on a command, including the wait for a majority. Longer than the locker's own
/// five-second timeout.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(6);
/// Attempts per update if concurrent writes to the document conflict with it.
const MAX_CONFLICT_ATTEMPTS: usize = 8;
/// How many records one request of `collect` deletes.
const COLLECT_BATCH_SIZE: usize = 1000;

/// A store backed by a collection in MongoDB 4.4 or later.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{Locker, store::MongoDbStore};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let store = MongoDbStore::connect("mongodb://app:password@db.internal/app").await?;
/// let locker = Locker::new(store);
/// # Ok(())
/// # }
/// ```
///
/// Clones share one client. See the [guide] for requirements, permissions and tested versions.
///
/// [guide]: https://docs.rs/lockattr/latest/lockattr/guide/stores/mongodb/index.html
#[derive(Clone, Debug)]
pub struct MongoDbStore {
    connection: Arc<Connection>,
    listener: Option<Arc<Listener>>,
}

impl MongoDbStore {
    /// Connects to `url` with the default [`MongoDbOptions`], and checks permissions.
    ///
    /// Takes a standard connection string, such as
    /// `mongodb://user:password@host1,host2/database?replicaSet=name&tls=true`. The database defaults to
    /// `lockattr`. The `lockattr_collection` and `lockattr_notify` parameters set
    /// [`MongoDbOptions::collection`] and [`MongoDbOptions::notify`].
    ///
    /// `mongodb+srv:` URLs need the `mongodb-srv` feature.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL is invalid, and [`LockError::Store`] if no server is
    /// reachable, authentication fails or a permission is missing. Errors never contain the password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        MongoDbOptions::new().connect(url).await
    }

    /// Sends requests that match no document, to find out whether the user may read and change the collection.
    async fn check_permissions(&self) -> Result<(), StoreError> {
        self.connection
            .send_with_election_retry(|collection| async move {
                // Retrying after a broken connection is safe, because the requests change nothing.
                let checked = match probe_permissions_with_no_op_requests(&collection).await {
                    Err(error) if error::is_connection_broken(&error) => {
                        probe_permissions_with_no_op_requests(&collection).await
                    }
                    checked => checked,
                };
                checked.map_err(|error| error::read_only_request_error(&error))
            })
            .await
    }

    /// Runs one `findAndModify`, and retries it after a write conflict. `pipeline` is a closure because pipelines are
    /// large, and should not take up memory while the request is queued.
    async fn find_and_modify_upserting_if_acquiring(
        &self,
        key: &str,
        pipeline: impl Fn() -> Vec<Document> + Clone + Send + 'static,
        returned: ReturnDocument,
    ) -> Result<Option<Document>, StoreError> {
        let key = key.to_owned();
        let upsert = matches!(Priority::current(), Priority::Acquisition(_));
        self.connection
            .send_with_election_retry(move |collection| async move {
                let mut attempt = 1;
                loop {
                    let update = collection
                        .find_one_and_update(doc! {"_id": &key}, pipeline())
                        .upsert(upsert)
                        .return_document(returned.clone())
                        .max_time(COMMAND_TIMEOUT);
                    match update.await {
                        Ok(document) => return Ok(document),
                        Err(error) if error::is_conflict(&error) && attempt < MAX_CONFLICT_ATTEMPTS => {
                            attempt += 1;
                        }
                        Err(error) => return Err(error::request_error(&error)),
                    }
                }
            })
            .await
    }

    /// Runs `release`, and retries it if its response was lost in an election. The first attempt may have ended the
    /// lease, so `reinterpret` then maps the retry's response to the real outcome, or to `None` if that is unknown.
    async fn release_with_election_retry<T, W>(
        &self,
        release: impl Fn() -> W,
        reinterpret: impl Fn(T) -> Option<T>,
    ) -> Result<T, StoreError>
    where
        W: Future<Output = Result<T, StoreError>>,
    {
        match connection::retry_in_election_and_flag_unknown_attempts(release, StoreError::is_unknown).await?
        {
            (response, false) => Ok(response),
            (response, true) => reinterpret(response).ok_or_else(|| {
                StoreError::unknown(
                    "the response was lost during a MongoDB election, and the lock has changed since",
                )
            }),
        }
    }

    /// Reads the record and the server's time.
    async fn read_document(
        &self,
        key: &str,
        concern: ReadConcern,
    ) -> Result<Option<LockDocument>, StoreError> {
        let pipeline = vec![doc! {"$match": {"_id": key}}, queries::server_time_stage()];
        let found = self.aggregate(pipeline, 1, concern).await?;
        found.first().map(|document| LockDocument::decode(key, document)).transpose()
    }

    async fn aggregate(
        &self,
        pipeline: Vec<Document>,
        limit: usize,
        concern: ReadConcern,
    ) -> Result<Vec<Document>, StoreError> {
        self.connection
            .send_with_election_retry(move |collection| async move {
                run_aggregation(&collection, pipeline, limit, concern)
                    .await
                    .map_err(|error| error::read_only_request_error(&error))
            })
            .await
    }
}

async fn run_aggregation(
    collection: &Collection<Document>,
    pipeline: Vec<Document>,
    limit: usize,
    concern: ReadConcern,
) -> Result<Vec<Document>, Error> {
    let mut cursor = collection.aggregate(pipeline).read_concern(concern).max_time(COMMAND_TIMEOUT).await?;
    let mut found = Vec::new();
    while found.len() < limit && cursor.advance().await? {
        found.push(cursor.deserialize_current()?);
    }
    Ok(found)
}

impl MongoDbStore {
    async fn update_waitlist(
        &self,
        lease: &Lease,
        request: WaitlistRequest,
    ) -> Result<WaitlistStatus, StoreError> {
        let keys = [&*lease.key, &waitlist::waitlist_record_key(&lease.key)];
        let pipeline = vec![doc! {"$match": {"_id": {"$in": keys.to_vec()}}}, queries::server_time_stage()];
        let documents = self.aggregate(pipeline, keys.len(), ReadConcern::local()).await?;
        let mut snapshots = Vec::new();
        for key in keys {
            let document =
                documents.iter().find(|document| document.get_str("_id").is_ok_and(|id| id == key));
            let found = document.map(|document| LockDocument::decode(key, document)).transpose()?;
            let (record, at) = found.map(|found| (found.record, found.server_time)).unwrap_or_default();
            snapshots.push(cas::Snapshot { record, version: (), at });
        }
        waitlist::apply_request_with_cas(self, lease, request, snapshots).await
    }
}

impl DispatchedStore for MongoDbStore {
    fn cas_backend(&self) -> &impl cas::CasBackend {
        self
    }

    fn dispatcher(&self) -> Option<&Dispatcher> {
        Some(&self.connection.dispatcher)
    }
}

impl Store for MongoDbStore {
    fn name(&self) -> &'static str {
        "mongodb"
    }

    fn finishes_cancelled_requests(&self) -> bool {
        true
    }

    fn location(&self) -> Option<String> {
        Some(self.connection.location())
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Watch => self.listener.is_some(),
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
        dispatched::acquire(self, lease).await
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        dispatched::acquire_many(self, leases).await
    }

    fn has_waitlist(&self) -> bool {
        true
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        let (priority, lease) = (waitlist::dispatch_priority(lease, request), lease.clone());
        dispatched::run_as_operation(self, priority, |store| async move {
            store.update_waitlist(&lease, request).await
        })
        .await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        dispatched::renew(self, lease).await
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        let reinterpret = |response| (response != Released::NotHeld).then_some(Released::Released);
        self.release_with_election_retry(|| dispatched::release(self, lease, keep), reinterpret).await
    }

    async fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        dispatched::release_many(self, leases, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        let found = self.read_document(key, ReadConcern::local()).await?;
        Ok(found.map(|found| found.record.to_record(key.into(), found.server_time)))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        let mut range = match after {
            Some(after) if after >= prefix => doc! {"$gt": after},
            _ => doc! {"$gte": prefix},
        };
        if let Some(end) = prefix_upper_bound(prefix) {
            range.insert("$lt", end);
        }
        let pipeline = vec![
            doc! {"$match": {"_id": range}},
            doc! {"$sort": {"_id": 1}},
            doc! {"$match": queries::held_filter()},
            doc! {"$limit": i64::try_from(limit.max(1)).unwrap_or(i64::MAX)},
            queries::server_time_stage(),
        ];
        let found = self.aggregate(pipeline, limit, ReadConcern::local()).await?;
        let records = found.iter().filter_map(|document| {
            let key = document.get_str("_id").ok()?;
            let found = LockDocument::decode(key, document).ok()?;
            Some(found.record.to_record(key.into(), found.server_time))
        });
        Ok(records.filter(|record| record.state != RecordState::Free).collect())
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let reinterpret = |response| (response == Forced::Released).then_some(response);
        self.release_with_election_retry(|| dispatched::force_release(self, key, token), reinterpret).await
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        dispatched::reopen(self, key, token).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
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

    fn watch(&self) -> Option<Watch> {
        let listener = self.listener.as_ref().filter(|_| !self.connection.is_forked())?;
        let connection = Arc::clone(&self.connection);
        listener.watch(move |wakeups| watch::listen_until_error(Arc::clone(&connection), wakeups))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let hosts = self.connection.hosts();
        let server = self.connection.send_with_election_retry(|collection| async move {
            let result = match audit::query_settings(&collection, &hosts).await {
                // The driver does not retry commands sent through `run_command`.
                Err(error) if error::is_connection_broken(&error) => {
                    audit::query_settings(&collection, &hosts).await
                }
                result => result,
            };
            result.map_err(|error| error::read_only_request_error(&error))
        });
        let mut audit = server.await?.audit();
        audit
            .findings
            .extend(self.connection.skips_tls_verification().then(|| tls::unverified_finding(audit.level)));
        Ok(audit)
    }
}

async fn probe_permissions_with_no_op_requests(collection: &Collection<Document>) -> Result<(), Error> {
    // A sharded collection needs a filter on one `_id`. An `ObjectId` matches no lock, because keys are strings.
    let no_match = doc! {"_id": ObjectId::new()};
    collection.find_one(no_match.clone()).max_time(COMMAND_TIMEOUT).await?;
    // Use a real acquisition pipeline, to detect MongoDB-compatible services that support only plain updates.
    let update = queries::pipeline_for_lease(
        &Lease::new("check", Owner::random(), COMMAND_TIMEOUT),
        queries::acquire_expr,
    );
    // Do not wait for a majority: nothing is written, and connecting to list locks should work without one.
    let primary = || WriteConcern::nodes(1);
    collection
        .find_one_and_update(no_match.clone(), update)
        .write_concern(primary())
        .max_time(COMMAND_TIMEOUT)
        .await?;
    collection.find_one_and_delete(no_match).write_concern(primary()).max_time(COMMAND_TIMEOUT).await?;
    Ok(())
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
