//! Lockers that never pause do not starve others, on the stores whose waitlist starts on demand.

use std::time::Duration;

use lockattr::store::custom::{Feature, Lease, Owner, Store};
use lockattr::store::{FaultStore, RedisStore, Verb};
use lockattr::{LockBuilder, Locker};
use lockattr_runtime::store::StoreExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::common::{TTL, must_acquire};
use super::redis::cluster;
use crate::servers::Server;
use crate::servers::etcd::{Etcd, raft_writes};
use crate::servers::redis::Redis;
use crate::servers::zookeeper::ZooKeeper;

type Request = fn(&Locker) -> LockBuilder;

const WRITER: Request = |locker| locker.lock("k");
const READER: Request = |locker| locker.lock("k").read(true);
const PERMIT: Request = |locker| locker.lock("pool").permits(2);
const TWO_KEYS: Request = |locker| locker.lock_many(["k", "l"]);
const WORK: Duration = Duration::from_millis(50);

/// Lockers that each repeat one request.
struct Fleet {
    tasks: JoinSet<()>,
    grants: mpsc::UnboundedReceiver<usize>,
}

impl Fleet {
    async fn start(url: &str, requests: &[Request]) -> Self {
        let (mut tasks, (granted, grants)) = (JoinSet::new(), mpsc::unbounded_channel());
        let mut lockers = Vec::new();
        for request in requests {
            lockers.push((Locker::connect(url).await.unwrap(), *request));
        }
        for (index, (locker, request)) in lockers.into_iter().enumerate() {
            let granted = granted.clone();
            tasks.spawn(async move {
                loop {
                    let guard = request(&locker).wait(TTL * 2).acquire().await.unwrap();
                    granted.send(index).unwrap();
                    sleep(WORK).await;
                    guard.release().await.unwrap();
                }
            });
        }
        Self { tasks, grants }
    }

    /// Returns the number of grants until every locker has had one. Panics after `limit`.
    async fn serve_all(&mut self, limit: usize) -> usize {
        let mut served = vec![0; self.tasks.len()];
        while served.contains(&0) {
            assert!(served.iter().sum::<usize>() < limit, "{served:?}");
            served[self.grants.recv().await.unwrap()] += 1;
        }
        served.iter().sum()
    }
}

async fn nobody_starves(url: &str) {
    for requests in [&[WRITER; 2][..], &[PERMIT; 5], &[WRITER, WRITER, WRITER, READER, TWO_KEYS]] {
        let mut fleet = Fleet::start(url, requests).await;
        for _ in 0..2 {
            fleet.serve_all(100).await;
        }
    }
}

#[tokio::test]
async fn zookeeper() {
    let server = Server::start(ZooKeeper::standalone()).unwrap();
    assert!(
        !lockattr::store::ZooKeeperStore::connect(&server.url()).await.unwrap().supports(Feature::Waitlist)
    );
    nobody_starves(&format!("{}?fair=true", server.url())).await;
}

#[tokio::test]
async fn nats() {
    let server = Server::start(crate::servers::nats::Nats::default()).unwrap();
    assert!(!lockattr::store::NatsStore::connect(&server.url()).await.unwrap().supports(Feature::Waitlist));
    assert!(
        lockattr::store::NatsOptions::new()
            .fair(true)
            .connect(&server.url())
            .await
            .unwrap()
            .supports(Feature::Waitlist)
    );
    nobody_starves(&format!("{}&fair=true", server.url())).await;
}

#[tokio::test]
async fn redis_cluster() {
    nobody_starves(&cluster::node().await.0.url()).await;
}

#[tokio::test]
async fn redis_with_a_replica() {
    let primary = Server::start(Redis::default()).unwrap();
    let _replica = Server::start(Redis::replica_of(primary.endpoint.port)).unwrap();
    nobody_starves(&format!("{}&replicas=1", primary.url())).await;
}

#[tokio::test]
async fn etcd_writes_do_not_grow_with_the_waiters() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    // All lockers share one thread. With more of them, a slow machine misses so many turns that they race again.
    let mut fleet = Fleet::start(&server.url(), &[WRITER; 8]).await;
    fleet.serve_all(100).await;
    let writes = || raft_writes(server.endpoint.address()).unwrap();
    let before = writes();
    let calls = fleet.serve_all(100).await + fleet.serve_all(100).await;
    let per_call = (writes() - before) / calls as u64;
    // A race costs about three writes for each locker, or 24.
    assert!(per_call <= 16, "{per_call}");
}

#[tokio::test]
async fn writers_do_not_starve_a_reader_on_one_redis() {
    let server = Server::start(Redis::default()).unwrap();
    let mut fleet = Fleet::start(&server.url(), &[WRITER, WRITER, WRITER, WRITER, READER]).await;
    let (mut reads, mut writes) = (0, 0);
    while reads < 3 {
        *if fleet.grants.recv().await == Some(4) { &mut reads } else { &mut writes } += 1;
        assert!(writes < 100, "{reads} reads");
    }
}

#[tokio::test]
async fn uncontended_calls_do_not_read_the_list() {
    let (_server, store) = cluster::node().await;
    let store = FaultStore::new(store);
    let (faults, locker) = (store.faults(), Locker::new(store));
    for _ in 0..10 {
        WRITER(&locker).wait(TTL).run(async |_| sleep(WORK).await).await.unwrap();
    }
    assert_eq!((faults.calls(Verb::Acquire), faults.calls(Verb::Inspect)), (10, 0));
}

#[tokio::test]
async fn rate_limits_and_jobs_do_not_use_the_list() {
    let (_server, store) = cluster::node().await;
    let _holder = WRITER(&Locker::new(store.clone())).acquire().await.unwrap();
    let store = FaultStore::new(store);
    let (faults, request) = (store.faults(), WRITER(&Locker::new(store)).wait(WORK * 20));
    for (request, uses_list) in
        [(request.clone().min_hold(WORK), false), (request.clone().once_per(TTL), false), (request, true)]
    {
        assert!(request.acquire().await.unwrap_err().is_busy());
        assert_eq!(faults.calls(Verb::Inspect) > 0, uses_list);
    }
}

const LIST_KEY: &str = "lockattr:k\u{1f}{lockattr:k}";

/// Makes a caller wait behind `owner` until `meanwhile` ends.
async fn wait_behind(store: RedisStore, owner: Owner, meanwhile: impl Future<Output = ()>) {
    let held = Lease::new("lockattr:k", owner, TTL);
    must_acquire(&store, &held).await;
    let waiter = tokio::spawn(WRITER(&Locker::new(store.clone())).wait(TTL / 3).acquire());
    meanwhile.await;
    store.release_one(&held, None).await.unwrap();
    waiter.await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test]
async fn the_list_expires() {
    let (server, store) = cluster::node().await;
    wait_behind(store, Owner::random(), async {
        while !server.query::<bool>(&["EXISTS", LIST_KEY]) {
            sleep(WORK).await;
        }
        assert!(server.query::<String>(&["HGET", LIST_KEY, "holder"]).contains(':'));
        assert!((1..7200).contains(&server.query::<i64>(&["TTL", LIST_KEY])));
    })
    .await;
}

#[tokio::test]
async fn an_unusable_list_fails_no_call() {
    let (server, store) = cluster::node().await;
    server.execute(&["SET", LIST_KEY, "other data"]);
    wait_behind(store, Owner::random(), async {
        while !server.query::<String>(&["INFO", "errorstats"]).contains("WRONGTYPE") {
            sleep(WORK).await;
        }
        sleep(WORK * 20).await;
    })
    .await;
    assert_eq!(server.query::<String>(&["GET", LIST_KEY]), "other data");
}

#[tokio::test]
async fn waiters_compete_again_once_the_first_gives_up() {
    let (server, store) = cluster::node().await;
    let wait_for_entries = async |count: usize| {
        let list = || server.query::<Option<String>>(&["HGET", LIST_KEY, "holder"]).unwrap_or_default();
        while list().matches(':').count() != 3 * count {
            sleep(WORK).await;
        }
    };

    let holder = WRITER(&Locker::new(store.clone())).acquire().await.unwrap();
    let (mut waiters, mut requests) = (Vec::new(), Vec::new());
    for count in 1..=3 {
        let store = FaultStore::new(store.clone());
        requests.push(store.faults());
        waiters.push(tokio::spawn(WRITER(&Locker::new(store)).wait(TTL * 10).acquire()));
        wait_for_entries(count).await;
    }

    drop(holder);
    let holder = waiters.remove(0).await.unwrap().unwrap();
    // Only a waiter that has run out of patience counts as giving up.
    sleep(Duration::from_millis(1_250)).await;

    // By the start of its second poll, the next waiter has seen that it is first.
    let polls = requests[1].calls(Verb::Inspect);
    while requests[1].calls(Verb::Inspect) < polls + 2 {
        sleep(WORK).await;
    }

    waiters.remove(0).abort();
    wait_for_entries(0).await;
    drop(holder);
    drop(waiters.remove(0).await.unwrap().unwrap());
}
