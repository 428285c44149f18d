//! Sends the server's commands for reading and changing documents, and checks that the user may send them.

use mongodb::Collection;
use mongodb::bson::{Document, doc, oid::ObjectId};
use mongodb::error::Error;
use mongodb::options::{ReadConcern, ReturnDocument, WriteConcern};

use crate::error::StoreError;
use crate::lease::{Lease, Owner};
use crate::store::backend::mongodb::codec::LockDocument;
use crate::store::backend::mongodb::{COMMAND_TIMEOUT, MongoDbStore, error, queries};
use crate::store::dispatch::Priority;

/// Attempts per update if concurrent writes to the document conflict with it.
const MAX_CONFLICT_ATTEMPTS: usize = 8;

impl MongoDbStore {
    /// Sends requests that match no document, to find out whether the user may read and change the collection.
    pub(in crate::store::backend::mongodb) async fn check_permissions(&self) -> Result<(), StoreError> {
        self.connection
            .send_with_election_retry(|collection| async move {
                // Retrying after a broken connection is safe, because the requests change nothing.
                let checked = match probe_permissions(&collection).await {
                    Err(error) if error::is_connection_broken(&error) => probe_permissions(&collection).await,
                    checked => checked,
                };
                checked.map_err(|error| error::read_only_request_error(&error))
            })
            .await
    }

    /// Runs one `findAndModify`, and retries it after a write conflict. Only an acquisition upserts. `pipeline` is a
    /// closure because pipelines are large, and should not take up memory while the request is queued.
    pub(in crate::store::backend::mongodb) async fn find_and_modify(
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
                        .projection(queries::record_with_server_time())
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

    /// Reads the record and the server's time.
    pub(in crate::store::backend::mongodb) async fn read_document(
        &self,
        key: &str,
        concern: ReadConcern,
    ) -> Result<Option<LockDocument>, StoreError> {
        let pipeline = vec![doc! {"$match": {"_id": key}}, queries::server_time_stage()];
        let found = self.aggregate(pipeline, 1, concern).await?;
        found.first().map(|document| LockDocument::decode(key, document)).transpose()
    }

    pub(in crate::store::backend::mongodb) async fn aggregate(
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

pub(super) async fn run_aggregation(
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

/// Checks the user's permissions with requests that match no document, and so change nothing.
async fn probe_permissions(collection: &Collection<Document>) -> Result<(), Error> {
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
        .projection(queries::record_with_server_time())
        .write_concern(primary())
        .max_time(COMMAND_TIMEOUT)
        .await?;
    collection.find_one_and_delete(no_match).write_concern(primary()).max_time(COMMAND_TIMEOUT).await?;
    Ok(())
}
