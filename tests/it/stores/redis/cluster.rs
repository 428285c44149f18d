//! A single-node Redis Cluster: keys in different slots, and waiters that get notifications but no queue grants.

use std::time::Duration;

use lockattr::lease::{Acquired, Released};
use lockattr::store::{Feature, RedisStore, Store, Wake};

use super::server::Server;
use crate::servers::free_port;
use crate::stores::common::{TTL, lease, wait_for_wake};

/// A node that has all slots.
pub(in crate::stores) async fn node() -> (Server, RedisStore) {
    let port = free_port().unwrap().to_string();
    let server = Server::start_with_port(&["--cluster-enabled", "yes", "--cluster-port", &port]);
    server.execute(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    while !server.query::<String>(&["CLUSTER", "INFO"]).contains("cluster_state:ok") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let store = server.store().await;
    assert!(!store.supports(Feature::Queue));
    (server, store)
}

#[tokio::test]
async fn records_in_all_slots_are_listed_and_removed() {
    let (_server, store) = node().await;
    let leases: Vec<_> = (0..30).map(|n| lease(&format!("job:{n:02}"))).collect();
    assert!(matches!(
        store.acquire_many(&leases).await.unwrap(),
        lockattr::lease::AcquiredMany::Granted { .. }
    ));
    let listed = store.list("job:", None, 100).await.unwrap();
    assert!(listed.iter().map(|record| &record.key).eq(leases.iter().map(|lease| &lease.key)), "{listed:?}");
    assert!(store.release_many(&leases, None).await.unwrap().iter().all(|one| *one == Released::Released));
    let mut removed = 0;
    while removed < 30 {
        removed += store.collect(Duration::ZERO, 7).await.unwrap();
    }
    assert_eq!(store.list("job:", None, 100).await.unwrap(), []);
}

#[tokio::test]
async fn a_release_notifies_watchers() {
    let (server, store) = node().await;
    let other = server.store().await;
    let mut watch = other.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let job = lease("job");
    store.acquire(&job).await.unwrap();
    assert!(matches!(other.acquire(&lease("job")).await.unwrap(), Acquired::Taken { .. }));
    store.release(&job, None).await.unwrap();
    tokio::time::timeout(TTL, wait_for_wake(&mut watch, &Wake::Freed(job.key))).await.unwrap();
}
