//! What the audit says about a server and its collection.

use std::time::Duration;

use lockattr::store::custom::Store as _;
use lockattr::store::{Level, MongoDbOptions, MongoDbStore};
use mongodb::IndexModel;
use mongodb::bson::{Document, doc};
use mongodb::options::IndexOptions;

use super::access::run_command;
use super::server::{Server, database};
use crate::servers;
use crate::servers::mongodb::MongoDb;
use crate::stores::common::{call_every_method, error_cause};

#[tokio::test]
async fn the_audit_reports_ttl_indexes_and_capped_collections() {
    let server = Server::start();
    let (store, database) = (server.store().await, database(&server.url()).await);
    let audit = store.audit().await.unwrap();
    assert_eq!((audit.level, audit.findings.len()), (Level::P2, 1), "{audit:?}");
    let expiring = IndexOptions::builder().expire_after(Duration::from_secs(3600)).build();
    let index = IndexModel::builder().keys(doc! {"expires_at": 1}).options(expiring).build();
    database.collection::<Document>("lockattr_lock").create_index(index).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert!(audit.findings.iter().any(|found| found.text.contains("TTL index on `expires_at`")), "{audit:?}");
    run_command(&database, doc! {"create": "ring", "capped": true, "size": 65_536}).await;
    let ring = MongoDbOptions::new().collection("ring").connect(&server.url()).await.unwrap();
    let audit = ring.audit().await.unwrap();
    assert!(audit.findings.iter().any(|found| found.text.contains("capped")), "{audit:?}");
}

#[tokio::test]
async fn a_server_outside_a_replica_set_is_used_and_reported() {
    let server = servers::Server::start(MongoDb::standalone(&[])).unwrap();
    let store = MongoDbStore::connect(&server.url()).await.unwrap();
    call_every_method(&store).await.unwrap_or_else(|error| panic!("{}", error_cause(&error)));
    let audit = store.audit().await.unwrap();
    assert!(audit.findings.iter().any(|found| found.text.contains("standalone")), "{audit:?}");
}
