//! The MongoDB baseline.

use ::mongodb::bson::{Document, doc};
use ::mongodb::options::{Acknowledgment, CollectionOptions, ReturnDocument, WriteConcern};
use ::mongodb::{Client, Collection, error};
use lockattr::lease::Lease;

#[path = "../../../lockattr-runtime/src/store/backend/mongodb/queries.rs"]
#[allow(dead_code, unused_imports, reason = "the store uses the rest")]
mod pipelines;

use super::Baseline;

#[derive(Clone)]
pub(crate) struct MongoDb(Collection<Document>);

pub(crate) async fn connect(url: &str) -> Result<MongoDb, error::Error> {
    let concern = WriteConcern::builder().w(Acknowledgment::Majority).journal(true).build();
    let options = CollectionOptions::builder().write_concern(concern).build();
    let database = Client::with_uri_str(url).await?.database("by-hand");
    Ok(MongoDb(database.collection_with_options("lockattr_lock", options)))
}

impl Baseline for MongoDb {
    async fn acquire(&self, lease: &Lease) {
        let step = self.0.find_one_and_update(
            doc! {"_id": &*lease.key},
            pipelines::pipeline_for_lease(lease, pipelines::acquire_expr),
        );
        let found =
            step.upsert(true).return_document(ReturnDocument::After).await.expect("the server answers");
        assert_eq!(found.expect("a document").get("owner"), Some(&pipelines::encode_owner(lease.owner)));
    }

    async fn release(&self, lease: &Lease) {
        let step = self.0.find_one_and_update(
            doc! {"_id": &*lease.key},
            pipelines::pipeline_for_lease(lease, pipelines::release_expr),
        );
        step.return_document(ReturnDocument::Before).await.expect("the server answers").expect("a document");
    }
}
