//! Writes that the primary applies, but that a majority does not acknowledge.

use lockattr::Locker;
use lockattr::store::MongoDbStore;
use lockattr_runtime::store::StoreExt as _;
use mongodb::Client;
use mongodb::bson::doc;

use crate::servers::{Server, mongodb::MongoDb};
use crate::stores::common::{TTL, error_cause, lease};

const INTERRUPTED_BY_STEP_DOWN: i32 = 11602;
const WRITE_CONCERN_TIMEOUT: i32 = 64;

/// The error has no labels, so the driver passes it on, as it does when it finds no primary for its own retry.
async fn fail_next_write_concern(client: &Client, code: i32) {
    let data = doc! {
        "failCommands": ["findAndModify"], "writeConcernError": {"code": code, "errmsg": ""}, "errorLabels": [],
    };
    let fail = doc! {"configureFailPoint": "failCommand", "mode": {"times": 1}, "data": data};
    client.database("admin").run_command(fail).await.unwrap();
}

#[tokio::test]
async fn a_step_down_is_retried_and_only_a_timeout_blames_missing_members() {
    let server = Server::start(MongoDb::with_faults()).unwrap();
    let client = Client::with_uri_str(server.url()).await.unwrap();
    // The server never really steps down, so the driver avoids it until its next heartbeat.
    let url = format!("{}&heartbeatFrequencyMS=500&serverSelectionTimeoutMS=30000", server.url());
    let store = MongoDbStore::connect(&url).await.unwrap();
    let locker = Locker::new(store.clone());

    for call in [
        locker.lock("exclusive"),
        locker.lock("reader").read(true),
        locker.lock("permit").permits(2),
        locker.lock("job").once_per(10_000 * TTL),
        locker.lock_many(["a", "b"]),
    ] {
        let guard = call.acquire().await.unwrap();
        fail_next_write_concern(&client, INTERRUPTED_BY_STEP_DOWN).await;
        guard.release().await.unwrap();
    }

    fail_next_write_concern(&client, WRITE_CONCERN_TIMEOUT).await;
    let error = store.acquire_one(&lease("late")).await.unwrap_err();
    assert!(error.is_unknown() && error_cause(&error).contains("members are up"), "{error:?}");
}
