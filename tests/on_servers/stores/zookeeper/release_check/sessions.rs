//! Which ZooKeeper session a marker may belong to.

use std::collections::HashMap;
use std::time::Duration;

use lockattr::store::custom::{Lease, Owner, Renewed, Store};
use lockattr::store::{ZooKeeperOptions, ZooKeeperStore};
use lockattr::zookeeper_client::Client;

use crate::servers::Server;
use crate::servers::zookeeper::ZooKeeper;
use crate::stores::common::must_acquire;

fn lease(key: impl Into<std::sync::Arc<str>>) -> Lease {
    Lease::new(key, Owner::random(), Duration::from_secs(600))
}

/// The total length of the markers' paths in each session.
async fn marker_bytes_by_session(server: &Server, root: &str) -> HashMap<i64, usize> {
    let client = Client::connect(&server.endpoint.address().to_string()).await.unwrap();
    let mut sessions = HashMap::new();
    for name in client.list_children(&format!("/{root}/mark")).await.unwrap() {
        let path = format!("/{root}/mark/{name}");
        let session = client.check_stat(&path).await.unwrap().unwrap().ephemeral_owner;
        *sessions.entry(session).or_default() += path.len();
    }
    sessions
}

/// The leader may be about to expire a session from which it had no heartbeat during the pause.
#[tokio::test]
async fn a_session_gets_no_more_markers_after_a_pause_of_the_leader() {
    let server = Server::start(ZooKeeper::standalone()).unwrap();
    let store = ZooKeeperStore::connect(&server.url()).await.unwrap();
    must_acquire(&store, &lease("before")).await;
    server.pause().unwrap();
    // More than half a tick, and too short for the driver to disconnect.
    tokio::time::sleep(Duration::from_millis(1_200)).await;
    server.resume().unwrap();
    must_acquire(&store, &lease("after")).await;
    assert_eq!(marker_bytes_by_session(&server, "lockattr").await.len(), 2);
}

/// ZooKeeper closes a session in one transaction that lists all its paths, and cannot read back more than a megabyte.
#[tokio::test]
async fn the_markers_of_a_session_fit_in_one_transaction() {
    let server = Server::start(ZooKeeper::standalone()).unwrap();
    let root = "r".repeat(20_000);
    let store = ZooKeeperOptions::new().root(&root).connect(&server.url()).await.unwrap();
    let held: Vec<_> = (0..60).map(|number| lease(format!("job{number}"))).collect();
    for lease in &held {
        must_acquire(&store, lease).await;
    }
    for lease in &held {
        assert!(matches!(store.renew(lease).await.unwrap(), Renewed::Renewed { .. }));
    }
    let sessions = marker_bytes_by_session(&server, &root).await;
    assert!(sessions.values().sum::<usize>() > held.len() * root.len(), "markers are missing: {sessions:?}");
    assert!(sessions.values().all(|bytes| *bytes <= 512 << 10), "{sessions:?}");
}
