//! A single-node Redis Cluster: keys in different slots, and waiters that get notifications but no queue grants.

use std::time::Duration;

use lockattr::store::RedisStore;
use lockattr::store::custom::{Acquired, Feature, ListRequest, Released, Store, Wake};
use lockattr::{LockBuilder, Locker};
use lockattr_runtime::store::StoreExt as _;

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
    assert!(matches!(store.acquire_many(&leases).await.unwrap(), Acquired::Granted { .. }));
    let listed = store.list(ListRequest::new("job:", None, 100)).await.unwrap();
    assert!(listed.iter().map(|record| &record.key).eq(leases.iter().map(|lease| &lease.key)), "{listed:?}");
    assert_eq!(store.release_many(&leases, None).await.unwrap(), Released::Released);
    let mut removed = 0;
    while removed < 30 {
        removed += store.collect(Duration::ZERO, 7).await.unwrap();
    }
    assert_eq!(store.list(ListRequest::new("job:", None, 100)).await.unwrap(), []);
}

#[tokio::test]
async fn a_release_notifies_watchers() {
    let (server, store) = node().await;
    let other = server.store().await;
    let mut watch = other.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    assert!(matches!(other.acquire_one(&lease("job")).await.unwrap(), Acquired::Taken { .. }));
    store.release_one(&job, None).await.unwrap();
    tokio::time::timeout(TTL, wait_for_wake(&mut watch, &Wake::Freed(job.key))).await.unwrap();
}

async fn quiet_store(server: &Server) -> RedisStore {
    RedisStore::connect(&format!("{}&quiet_release=true", server.url())).await.unwrap()
}

fn count_published(server: &Server) -> u64 {
    let statistics: String = server.query(&["INFO", "commandstats"]);
    let calls = statistics.split_once("cmdstat_publish:calls=").and_then(|(_, rest)| rest.split_once(','));
    calls.map_or(0, |(calls, _)| calls.parse().unwrap())
}

#[tokio::test]
async fn a_quiet_release_is_not_published_if_nobody_waits() {
    let (server, loud) = node().await;
    for (store, published) in [(quiet_store(&server).await, 0), (loud, 6)] {
        let locker = Locker::new(store);
        for _new_then_existing in 0..2 {
            for call in [locker.lock("one"), locker.lock_many(["a", "b"])] {
                call.wait(TTL).run(async |_| ()).await.unwrap();
            }
        }
        assert_eq!(count_published(&server), published);
    }
}

/// A waiter also polls, so this observes the notification itself.
#[tokio::test]
async fn a_quiet_release_wakes_every_kind_of_waiter() {
    type Call = fn(&Locker, &str) -> LockBuilder;
    let exclusive: Call = |locker, key| locker.lock(key);
    let pair: Call = |locker, key| locker.lock_many([format!("a:{key}"), key.to_owned()]);
    let reader: Call = |locker, key| locker.lock(key).read(true);
    let permit: Call = |locker, key| locker.lock(key).permits(1);
    let job: Call = |locker, key| locker.lock(key).once_per(10_000 * TTL).rerun_failed(true);

    let cases = [
        (exclusive, exclusive),
        (exclusive, pair),
        (pair, exclusive),
        (exclusive, reader),
        (reader, exclusive),
        (permit, permit),
        (job, job),
    ];

    let (server, observer) = node().await;
    let holder = Locker::new(quiet_store(&server).await);
    let waiter = Locker::new(quiet_store(&server).await);
    let mut watch = observer.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;

    for (n, (hold, wait)) in cases.into_iter().enumerate() {
        let key = format!("k{n}");
        let stored = format!("lockattr:{key}");
        let guard = hold(&holder, &key).acquire().await.unwrap();
        let waiting = tokio::spawn(wait(&waiter, &key).wait(TTL).acquire());
        while !server.query::<bool>(&["HEXISTS", &stored, "queue"]) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }

        guard.release().await.unwrap();
        // The waiter's own release cannot cause this, because its guard is still in the task's result.
        wait_for_wake(&mut watch, &Wake::Freed(stored.into())).await;
        drop(waiting.await.unwrap().unwrap());
    }
}
