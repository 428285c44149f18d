//! A call with the most keys, on stores that take 80 ms for each.

use std::time::Duration;

use lockattr::Locker;
use tokio::time::sleep;

use super::redis::cluster;
use crate::servers::mongodb::MongoDb;
use crate::servers::{Server, proxy};

const ROUND_TRIP: Duration = Duration::from_millis(80);

async fn is_acquired_renewed_and_released(url: &str) {
    let locker = Locker::connect(url).await.unwrap();
    let guard = locker.lock_many((0..64).map(|n| format!("key:{n}"))).acquire().await.unwrap();

    let mut remaining = guard.remaining();
    while guard.remaining() <= remaining {
        remaining = guard.remaining();
        guard.check().unwrap();
        sleep(ROUND_TRIP).await;
    }

    guard.release().await.unwrap();
    assert_eq!(locker.list("", None, 100).await.unwrap(), []);
}

#[tokio::test]
async fn on_mongodb() {
    let server = Server::start(MongoDb::with_faults()).unwrap();
    // Only writes are slow, so that connecting does not reveal it.
    let slow = mongodb::bson::doc! {
        "configureFailPoint": "failCommand",
        "mode": "alwaysOn",
        "data": {"failCommands": ["findAndModify", "update"], "blockConnection": true, "blockTimeMS": 80},
    };
    Locker::connect(&server.url()).await.unwrap();
    let admin = mongodb::Client::with_uri_str(server.url()).await.unwrap().database("admin");
    admin.run_command(slow).await.unwrap();

    is_acquired_renewed_and_released(&server.url()).await;
}

#[tokio::test]
async fn on_redis_cluster() {
    let (server, _) = cluster::node().await;
    let address = proxy::with_latency(([127, 0, 0, 1], server.port()).into(), ROUND_TRIP).await.unwrap();
    let port = address.port().to_string();
    server.execute(&["CONFIG", "SET", "cluster-announce-ip", "127.0.0.1", "cluster-announce-port", &port]);

    is_acquired_renewed_and_released(&format!("redis+cluster://{address}")).await;
}
