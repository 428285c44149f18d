//! The MongoDB store: one document per key, in a collection of its own.
//!
//! Invariant: a document changes by one `findAndModify` or a batched update.
//! Either its pipeline decides on the server's clock, or its filter
//! has the fields on which `rules::ops` has decided.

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

use self::codec::Found;
use self::connection::Connection;
pub use self::options::MongoDbOptions;
use crate::error::{LockError, StoreError};
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Owner, Record, RecordState, Released, Renewed,
    Reopened,
};
use crate::store::adapter::dispatched::{self, Dispatched};
use crate::store::adapter::{cas, waitlist};
use crate::store::contract::{Audit, Feature, Store, WaitlistRequest, WaitlistStatus, Watch};
use crate::store::dispatch::{Dispatcher, Priority};
use crate::store::support::listener::Listener;
use crate::store::support::tls;

/// How long the server may work on a step, including the wait for a majority. It is more than the core's own five
/// seconds.
const MAX_TIME: Duration = Duration::from_secs(6);
/// How often a step is sent again if other callers changed the document first.
const ROUNDS: usize = 8;
/// How many records one request removes.
const BATCH: usize = 1000;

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
    async fn check(&self) -> Result<(), StoreError> {
        self.connection
            .ask(|collection| async move {
                // A repeat is safe, because the requests change nothing.
                let checked = match check(&collection).await {
                    Err(error) if error::is_broken(&error) => check(&collection).await,
                    checked => checked,
                };
                checked.map_err(|error| error::of_read(&error))
            })
            .await
    }

    /// Runs one `findAndModify`, and repeats it if other callers were faster. A pipeline is large, so it is not built
    /// while the request is queued.
    async fn step(
        &self,
        key: &str,
        pipeline: impl Fn() -> Vec<Document> + Clone + Send + 'static,
        answer: ReturnDocument,
    ) -> Result<Option<Document>, StoreError> {
        let key = key.to_owned();
        let upsert = matches!(Priority::current(), Priority::Acquisition(_));
        self.connection
            .ask(move |collection| async move {
                let mut round = 1;
                loop {
                    let step = collection
                        .find_one_and_update(doc! {"_id": &key}, pipeline())
                        .upsert(upsert)
                        .return_document(answer.clone())
                        .max_time(MAX_TIME);
                    match step.await {
                        Ok(document) => return Ok(document),
                        Err(error) if error::is_conflict(&error) && round < ROUNDS => round += 1,
                        Err(error) => return Err(error::of_request(&error)),
                    }
                }
            })
            .await
    }

    /// Ends a lease by `step`, again if an election left that without an answer. Since the first time may have ended it,
    /// `meaning` then says what the next answer shows; `None` if nothing.
    async fn end<T, W>(&self, step: impl Fn() -> W, meaning: impl Fn(T) -> Option<T>) -> Result<T, StoreError>
    where
        W: Future<Output = Result<T, StoreError>>,
    {
        match connection::until_elected(step, StoreError::is_unknown).await? {
            (answer, false) => Ok(answer),
            (answer, true) => meaning(answer).ok_or_else(|| {
                StoreError::unknown(
                    "the response was lost during a MongoDB election, and the lock has changed since",
                )
            }),
        }
    }

    /// The record and the server's time.
    async fn look(&self, key: &str, concern: ReadConcern) -> Result<Option<Found>, StoreError> {
        let pipeline = vec![doc! {"$match": {"_id": key}}, queries::with_now()];
        let found = self.find(pipeline, 1, concern).await?;
        found.first().map(|document| Found::read(key, document)).transpose()
    }

    async fn find(
        &self,
        pipeline: Vec<Document>,
        limit: usize,
        concern: ReadConcern,
    ) -> Result<Vec<Document>, StoreError> {
        self.connection
            .ask(move |collection| async move {
                documents(&collection, pipeline, limit, concern).await.map_err(|error| error::of_read(&error))
            })
            .await
    }
}

async fn documents(
    collection: &Collection<Document>,
    pipeline: Vec<Document>,
    limit: usize,
    concern: ReadConcern,
) -> Result<Vec<Document>, Error> {
    let mut cursor = collection.aggregate(pipeline).read_concern(concern).max_time(MAX_TIME).await?;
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
        let keys = [&*lease.key, &waitlist::key_of(&lease.key)];
        let pipeline = vec![doc! {"$match": {"_id": {"$in": keys.to_vec()}}}, queries::with_now()];
        let documents = self.find(pipeline, keys.len(), ReadConcern::local()).await?;
        let mut seen = Vec::new();
        for key in keys {
            let document =
                documents.iter().find(|document| document.get_str("_id").is_ok_and(|id| id == key));
            let found = document.map(|document| Found::read(key, document)).transpose()?;
            let (record, at) = found.map(|found| (found.entry, found.at)).unwrap_or_default();
            seen.push(cas::Seen { record, version: (), at });
        }
        waitlist::update(self, lease, request, seen).await
    }
}

impl Dispatched for MongoDbStore {
    fn records(&self) -> &impl cas::Records {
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

    fn location(&self) -> Option<String> {
        Some(self.connection.location())
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Watch => self.listener.is_some(),
            _ => feature.is_of_records(),
        }
    }

    fn offsets_windows(&self) -> bool {
        true
    }

    fn supports_rerun_failed(&self) -> bool {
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
        let (priority, lease) = (waitlist::priority(lease, request), lease.clone());
        dispatched::run(self, priority, |store| async move { store.update_waitlist(&lease, request).await })
            .await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        dispatched::renew(self, lease).await
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        let meaning = |answer| (answer != Released::NotHeld).then_some(Released::Released);
        self.end(|| dispatched::release(self, lease, keep), meaning).await
    }

    async fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        dispatched::release_many(self, leases, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        let found = self.look(key, ReadConcern::local()).await?;
        Ok(found.map(|found| found.entry.shown(key.into(), found.at)))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        let mut range = match after {
            Some(after) if after >= prefix => doc! {"$gt": after},
            _ => doc! {"$gte": prefix},
        };
        if let Some(end) = after_all(prefix) {
            range.insert("$lt", end);
        }
        let pipeline = vec![
            doc! {"$match": {"_id": range}},
            doc! {"$sort": {"_id": 1}},
            doc! {"$match": queries::is_taken()},
            doc! {"$limit": i64::try_from(limit.max(1)).unwrap_or(i64::MAX)},
            queries::with_now(),
        ];
        let found = self.find(pipeline, limit, ReadConcern::local()).await?;
        let records = found.iter().filter_map(|document| {
            let key = document.get_str("_id").ok()?;
            let found = Found::read(key, document).ok()?;
            Some(found.entry.shown(key.into(), found.at))
        });
        Ok(records.filter(|record| record.state != RecordState::Free).collect())
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let meaning = |answer| (answer == Forced::Released).then_some(answer);
        self.end(|| dispatched::force_release(self, key, token), meaning).await
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        dispatched::reopen(self, key, token).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        let by_age = IndexModel::builder().keys(doc! {"changed_at": 1}).build();
        let indexed = self.connection.ask(|collection| async move {
            collection.create_index(by_age).await.map_err(|error| error::of_read(&error))
        });
        // Without it, which takes a right of its own, the server looks at each record.
        indexed.await.ok();
        let mut removed = 0;
        while removed < limit {
            let most = BATCH.min(limit - removed);
            let pipeline = vec![
                doc! {"$match": queries::is_idle(&"$$NOW".into(), retention)},
                doc! {"$limit": i64::try_from(most).unwrap_or(i64::MAX)},
                doc! {"$project": {"now": "$$NOW"}},
            ];
            let found = self.find(pipeline, most, ReadConcern::local()).await?;
            let Some(now) = found.first().and_then(|found| found.get("now")).cloned() else { break };
            let keys: Vec<Bson> = found.into_iter().filter_map(|mut found| found.remove("_id")).collect();
            // The removal checks each record again. MongoDB 4.4 has no clock there, so it uses the time of the
            // search; an earlier time only leaves more records.
            let mut filter = queries::is_idle(&now, retention);
            filter.insert("_id", doc! {"$in": keys});
            let gone = self.connection.ask(|collection| async move {
                collection.delete_many(filter).await.map_err(|error| error::of_request(&error))
            });
            let gone = usize::try_from(gone.await?.deleted_count).unwrap_or(usize::MAX);
            if gone == 0 {
                break;
            }
            removed += gone;
        }
        Ok(removed)
    }

    fn watch(&self) -> Option<Watch> {
        let listener = self.listener.as_ref().filter(|_| !self.connection.is_forked())?;
        let connection = Arc::clone(&self.connection);
        listener.watch(move |hints| watch::listen(Arc::clone(&connection), hints))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let hosts = self.connection.hosts();
        let server = self.connection.ask(|collection| async move {
            let asked = match audit::ask(&collection, &hosts).await {
                // The driver does not repeat commands that are sent by name.
                Err(error) if error::is_broken(&error) => audit::ask(&collection, &hosts).await,
                asked => asked,
            };
            asked.map_err(|error| error::of_read(&error))
        });
        let mut audit = server.await?.audit();
        audit.findings.extend(self.connection.is_unverified().then(|| tls::unverified(audit.level)));
        Ok(audit)
    }
}

async fn check(collection: &Collection<Document>) -> Result<(), Error> {
    // A sharded collection needs one `_id`. An `ObjectId` cannot be a key, because keys are texts.
    let nothing = doc! {"_id": ObjectId::new()};
    collection.find_one(nothing.clone()).max_time(MAX_TIME).await?;
    // A real pipeline, because some compatible services support only plain updates.
    let update = queries::for_one(&Lease::new("check", Owner::random(), MAX_TIME), queries::take);
    // Nothing is written, and locks should be listable while no majority is available.
    let primary = || WriteConcern::nodes(1);
    collection
        .find_one_and_update(nothing.clone(), update)
        .write_concern(primary())
        .max_time(MAX_TIME)
        .await?;
    collection.find_one_and_delete(nothing).write_concern(primary()).max_time(MAX_TIME).await?;
    Ok(())
}

/// The first text after all texts that begin with `prefix`; `None` if there is none.
fn after_all(prefix: &str) -> Option<String> {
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
