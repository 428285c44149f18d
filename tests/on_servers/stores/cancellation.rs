//! Counts the releases that a cancelled call costs on real servers.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, ReleaseRequest, Released, Store, StoreInfo,
};
use lockattr::store::{EtcdStore, RedisStore, SqliteStore, StoreError};
use lockattr::{LockBuilder, Locker};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::common::TTL;
use crate::servers::{Server, etcd::Etcd, sentinel::SentinelGroup};

#[derive(Default)]
struct Requests {
    acquisition_started: Notify,
    acquisition_finished: Notify,
    /// The first key of each release.
    releases: Mutex<Vec<Arc<str>>>,
}

impl Requests {
    async fn observe<T>(&self, acquisition: impl Future<Output = T>) -> T {
        self.acquisition_started.notify_one();
        // Yields once, so that even a prompt response arrives after the cancellation.
        let (response, ()) = tokio::join!(acquisition, tokio::task::yield_now());
        self.acquisition_finished.notify_one();
        response
    }

    /// Cancels `call` once it has reached the store, and waits until the locker has finished its acquisition.
    async fn cancel(&self, call: LockBuilder) {
        tokio::select! {
            biased;
            () = self.acquisition_started.notified() => {}
            _ = call.acquire() => panic!("the call was not cancelled"),
        }
        timeout(TTL / 3, self.acquisition_finished.notified()).await.expect("the acquisition was dropped");
    }

    fn releases_of(&self, name: &str) -> usize {
        self.releases.lock().unwrap().iter().filter(|key| key.contains(name)).count()
    }
}

struct ObservedStore<S>(S, Arc<Requests>);

impl<S: Store> Store for ObservedStore<S> {
    lockattr::__forward_store!(0: watch renew inspect list collect audit administer);

    /// The check for a grace period would come before the request that this observes.
    fn info(&self) -> StoreInfo {
        let mut info = self.0.info();
        info.internal.monitor = None;
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::Waitlist && self.0.supports(feature)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let mut request = request.clone();
        request.waiting = None;
        self.1.observe(self.0.acquire(&request)).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        self.1.releases.lock().unwrap().push(Arc::clone(&request.leases[0].key));
        self.0.release(request).await
    }
}

fn observed_locker(store: impl Store) -> (Locker, Arc<Requests>) {
    let requests = Arc::new(Requests::default());
    (Locker::new(ObservedStore(store, Arc::clone(&requests))), requests)
}

async fn assert_cancellation_costs_at_most_one_release<S: Store>(open: impl AsyncFn() -> S) {
    let ((locker, requests), rival) = (observed_locker(open().await), Locker::new(open().await));
    let _held = rival.lock_many(["busy", "blocked:2"]).acquire().await.unwrap();
    requests.cancel(locker.lock("busy")).await;
    requests.cancel(locker.lock("free")).await;
    requests.cancel(locker.lock("reader").read(true)).await;
    requests.cancel(locker.lock_many(["pair:1", "pair:2"])).await;
    requests.cancel(locker.lock_many(["blocked:1", "blocked:2"])).await;
    for key in ["free", "reader", "pair:1", "pair:2", "blocked:1"] {
        rival.lock(key).wait(TTL / 3).run(async |_| ()).await.unwrap();
    }
    assert!(locker.shutdown(TTL / 3).await.is_empty());
    // No shutdown waits for the checks for a late grant, the first of which would follow after 100 ms.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(requests.releases_of("busy"), 0);
    for name in ["free", "reader", "pair", "blocked"] {
        assert!(requests.releases_of(name) <= 1, "{name}: {} releases", requests.releases_of(name));
    }
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_postgres() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    assert_cancellation_costs_at_most_one_release(async || server.store().await).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_mysql() {
    let server = super::mysql::server::Server::start(&[]);
    assert_cancellation_costs_at_most_one_release(async || server.store().await).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_mongodb() {
    let server = super::mongodb::server::Server::start();
    assert_cancellation_costs_at_most_one_release(async || server.store().await).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_etcd() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    assert_cancellation_costs_at_most_one_release(async || EtcdStore::connect(&server.url()).await.unwrap())
        .await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    assert_cancellation_costs_at_most_one_release(async || SqliteStore::open(&path).await.unwrap()).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_redis() {
    let server = super::redis::server::Server::start(&[]);
    assert_cancellation_costs_at_most_one_release(async || server.store().await).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_redis_cluster() {
    let (server, _) = super::redis::cluster::node().await;
    assert_cancellation_costs_at_most_one_release(async || server.store().await).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_redis_sentinel() {
    let group = SentinelGroup::start(1).unwrap();
    let url = format!("{}&replicas=1", group.url());
    assert_cancellation_costs_at_most_one_release(async || RedisStore::connect(&url).await.unwrap()).await;
}

#[tokio::test]
async fn a_cancellation_costs_at_most_one_release_on_zookeeper() {
    assert_cancellation_costs_at_most_one_release(async || super::zookeeper::store_at("cancellation").await)
        .await;
}

#[tokio::test]
async fn a_call_cancelled_while_connecting_to_redis_sends_nothing() {
    let server = super::redis::server::Server::start(&[]);
    server.pause();
    let store = RedisStore::new(&server.client());
    let (locker, requests) = observed_locker(store.clone());
    requests.cancel(locker.lock("unsent")).await;
    requests.cancel(locker.lock_many(["unsent:1", "unsent:2"]).read(true)).await;
    server.resume();
    assert!(locker.shutdown(TTL / 3).await.is_empty());
    assert_eq!(requests.releases_of("unsent"), 0);
    // This follows any earlier request on the same connection.
    super::common::eventually(async || store.inspect("other").await).await;
    assert_eq!(server.query::<usize>(&["DBSIZE"]), 0);
}
