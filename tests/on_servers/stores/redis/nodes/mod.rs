//! A multi-node Redis Cluster: the conformance suite, slot migration, and failovers.

mod faults;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::redis::Client;
use lockattr::store::custom::{Acquired, Feature, ListRequest, Released, Renewed, Store, Wake};
use lockattr::store::{Level, RedisOptions, RedisStore};
use lockattr_runtime::store::StoreExt as _;
use tokio::task::JoinSet;

use super::access::MIN_PERMISSIONS;
use super::server::{self, lease};
use crate::servers::cluster::{self, Cluster};
use crate::servers::redis::Redis;
use crate::servers::{Program, Server};
use crate::stores::common::{self, eventually, permanent_error, retryable_error, wait_for_wake};

const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens a store for the conformance suite, on a shared cluster with one replica per primary. A cluster has only one
/// database, so a case that collects old records gets a dedicated cluster.
async fn storage(name: String) -> RedisStore {
    let primaries = if name.contains("collect") { 1 } else { 3 };
    let name = if primaries == 1 { &name } else { "nodes" };
    let url = {
        let _joining = crate::servers::shared::lock(&format!("redis-{name}")).unwrap();
        let start = |node| {
            let program = || -> Box<dyn Program> { Box::new(cluster::node().unwrap()) };
            Server::shared(&format!("redis-{name}-{node}"), program).unwrap().address()
        };
        let nodes: Vec<_> = (0..2 * primaries).map(start).collect();
        if !Redis::send(nodes[0], &["CLUSTER", "INFO"]).unwrap().contains("cluster_state:ok") {
            cluster::join(&nodes, primaries).unwrap();
            for node in &nodes {
                server::create_suite_user(
                    &format!("redis://{node}"),
                    &["+cluster|slots", "+asking", "+wait"],
                );
            }
        }
        format!("redis+cluster://locks:any@{}?replicas=1", nodes[0])
    };
    RedisStore::connect(&url).await.unwrap()
}

#[tokio::test]
async fn keys_of_all_nodes_are_used_listed_and_removed() {
    let cluster = Cluster::start(3, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    let node = Client::open(format!("redis://{}", cluster.nodes[2].endpoint.address())).unwrap();
    let other = RedisOptions::new().open_cluster(&node, &[]);
    let leases: Vec<_> = (0..30).map(|n| lease(&format!("job:{n:02}"))).collect();
    assert!(matches!(store.acquire_many(&leases).await, Ok(Acquired::Granted { .. })));
    assert!(matches!(other.acquire_one(&lease("job:07")).await, Ok(Acquired::Taken { .. })));
    let listed = other.list(ListRequest::new("lockattr:job:", None, 100)).await.unwrap();
    assert!(listed.iter().map(|record| &record.key).eq(leases.iter().map(|lease| &lease.key)), "{listed:?}");
    let mut watch = other.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    assert_eq!(store.release_many(&leases, None).await.unwrap(), Released::Released);
    // The notifications of different nodes arrive in any order.
    let mut pending: BTreeSet<_> = leases.iter().map(|lease| Arc::clone(&lease.key)).collect();
    while !pending.is_empty() {
        let wake = tokio::time::timeout(STEP_TIMEOUT, watch.next()).await.expect("each release is told");
        if let Some(Wake::Freed(key)) = wake {
            pending.remove(&key);
        }
    }
    let mut removed = 0;
    while removed < 30 {
        removed += store.collect(Duration::ZERO, 7).await.unwrap();
    }
    assert!(!store.supports(Feature::AtomicMany) && !store.supports(Feature::Queue));
    assert_eq!(store.audit().await.unwrap().level, Level::P2);

    let single = server::Server::start_with_port(&[]);
    let text =
        permanent_error(RedisStore::connect(&format!("redis+cluster://127.0.0.1:{}", single.port())).await);
    assert!(text.contains("not a Redis Cluster node"), "{text}");
}

#[tokio::test]
async fn the_documented_permissions_suffice() {
    let cluster = Cluster::start(2, false).unwrap();
    let user =
        ["ACL SETUSER ann on >hunter2 ~lockattr:* resetchannels &lockattr:*", &MIN_PERMISSIONS.join(" ")]
            .join(" ");
    for node in &cluster.nodes {
        cluster::send_checked(node.endpoint.address(), &format!("{user} +cluster|slots +asking")).unwrap();
    }
    let url = cluster.url().replacen("//", "//ann:hunter2@", 1);
    common::call_every_method(&RedisStore::connect(&url).await.unwrap()).await.unwrap();
    let rejected = RedisStore::connect(&url.replacen("hunter2", "hunter22", 1)).await;
    assert!(permanent_error(rejected).contains("password"));
}

/// A slot moves from one node to another while its keys are used.
#[tokio::test]
async fn locks_survive_a_slot_migration() {
    let cluster = Cluster::start(2, false).unwrap();
    let (mover, store) = (
        RedisStore::connect(&cluster.url()).await.unwrap(),
        RedisStore::connect(&cluster.url()).await.unwrap(),
    );
    let nodes = [0, 1].map(|node: usize| cluster.nodes[node].endpoint.address());
    let send = |node: usize, command: &str| {
        let response = cluster::send_checked(nodes[node], command).unwrap();
        response.lines().nth(1).unwrap_or(&response).to_owned()
    };
    let (old, new) = (lease("{a}:old"), lease("{a}:new"));
    assert!(matches!(store.acquire_one(&old).await, Ok(Acquired::Granted { .. })));
    let slot = send(0, "CLUSTER KEYSLOT a").trim_start_matches(':').to_owned();
    let from = usize::from(slot.trim().parse::<u16>().unwrap() >= 8192);
    let ids = [0, 1].map(|node| send(node, "CLUSTER MYID"));
    let slot = slot.trim();
    send(1 - from, &format!("CLUSTER SETSLOT {slot} IMPORTING {}", ids[from]));
    send(from, &format!("CLUSTER SETSLOT {slot} MIGRATING {}", ids[1 - from]));

    // One is still on the old node, and the other has never been there.
    assert!(matches!(store.acquire_one(&new).await, Ok(Acquired::Granted { .. })));
    for key in ["{a}:old", "{a}:new"] {
        assert!(matches!(mover.acquire_one(&lease(key)).await, Ok(Acquired::Taken { .. })), "{key}");
    }
    send(from, &format!("MIGRATE 127.0.0.1 {} {} 0 5000", nodes[1 - from].port(), old.key));
    assert!(matches!(store.renew(&old).await, Ok(Renewed::Renewed { .. })));
    for node in [1 - from, from] {
        send(node, &format!("CLUSTER SETSLOT {slot} NODE {}", ids[1 - from]));
    }
    for held in [&old, &new] {
        assert!(matches!(
            mover.acquire_one(&lease(&held.key["lockattr:".len()..])).await,
            Ok(Acquired::Taken { .. })
        ));
        assert_eq!(store.release_one(held, None).await.unwrap(), Released::Released);
    }
}

/// Removes a node from a cluster of two, as `redis-cli --cluster del-node` does: it keeps running, outside any cluster.
fn remove_node(cluster: &Cluster, node: usize) {
    let [removed, other] = [node, 1 - node].map(|node| cluster.nodes[node].endpoint.address());
    let send = |node, command: &str| cluster::send_checked(node, command).unwrap();
    let id = send(removed, "CLUSTER MYID");
    // It must have no keys.
    send(removed, "FLUSHALL");
    send(removed, "CLUSTER RESET SOFT");
    send(other, &format!("CLUSTER FORGET {}", id.lines().nth(1).unwrap()));
    assign_slots(other, ["0 8191", "8192 16383"][node]);
}

/// Assigns to `node` the slots of another node that it has forgotten.
fn assign_slots(node: SocketAddr, slots: &str) {
    cluster::send_checked(node, &format!("CLUSTER ADDSLOTSRANGE {slots}")).unwrap();
    let started = Instant::now();
    while !cluster::send_checked(node, "CLUSTER INFO").unwrap().contains("cluster_state:ok") {
        assert!(started.elapsed() < STEP_TIMEOUT, "the node does not take over");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Hash tags that map to the first and the second node of a cluster of two.
const HASH_TAGS: [&str; 2] = ["{b}", "{a}"];

async fn acquire_new_key(store: &RedisStore, tag: &str) {
    static NEXT_KEY: AtomicUsize = AtomicUsize::new(0);
    let lease = lease(&format!("{tag}:{}", NEXT_KEY.fetch_add(1, Ordering::Relaxed)));
    let response = eventually(async || store.acquire_one(&lease).await).await;
    assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
}

#[tokio::test]
async fn keys_of_a_removed_node_are_acquired_on_the_remaining_one() {
    let cluster = Cluster::start(2, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    for tag in HASH_TAGS {
        acquire_new_key(&store, tag).await;
    }
    remove_node(&cluster, 1);
    for tag in HASH_TAGS {
        acquire_new_key(&store, tag).await;
    }
}

/// The store reads the slot map from the first node in the URL.
#[tokio::test]
async fn a_removed_node_is_not_used_for_the_slot_map() {
    let cluster = Cluster::start(2, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    acquire_new_key(&store, HASH_TAGS[0]).await;
    remove_node(&cluster, 0);
    let new = RedisStore::connect(&cluster.url()).await.unwrap();
    for tag in HASH_TAGS {
        acquire_new_key(&store, tag).await;
        acquire_new_key(&new, tag).await;
    }
    let removed = format!("redis+cluster://{}", cluster.nodes[0].endpoint.address());
    let text = retryable_error(RedisStore::connect(&removed).await);
    assert!(text.contains("not part of a Redis Cluster"), "{text}");
}

/// One primary after the other is killed or paused, and its replica is promoted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fail_over_under_load_admits_no_second_holder() {
    let mut cluster = Cluster::start(3, true).unwrap();
    let url = format!("{}&replicas=1", cluster.url());
    let audit = RedisStore::connect(&url).await.unwrap().audit().await.unwrap();
    assert_eq!(audit.level, Level::P2, "{audit:?}");
    let careless = RedisStore::connect(&cluster.url()).await.unwrap().audit().await.unwrap();
    assert!(
        careless.level == Level::None
            && careless.findings.iter().any(|one| one.text.contains("`replicas=1`"))
    );

    // These keys cover all nodes.
    let keys = ["a", "b", "c", "d"];
    let (grants, is_over) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
    let inside = Arc::new(keys.map(|_| AtomicBool::new(false)));
    let mut tasks = JoinSet::new();
    for number in 0..2 * keys.len() {
        let locker = Locker::connect(&url).await.unwrap();
        let (inside, grants, is_over) = (Arc::clone(&inside), Arc::clone(&grants), Arc::clone(&is_over));
        let key = number % keys.len();
        tasks.spawn(async move {
            while !is_over.load(Ordering::Relaxed) {
                let wanted = locker.lock(keys[key]).expires(Duration::from_secs(5)).wait(STEP_TIMEOUT);
                let Ok(guard) = wanted.acquire().await else { continue };
                assert!(!inside[key].swap(true, Ordering::SeqCst), "two hold {}", keys[key]);
                tokio::time::sleep(Duration::from_millis(5)).await;
                let was_held = guard.is_held();
                inside[key].store(false, Ordering::SeqCst);
                grants.fetch_add(usize::from(was_held), Ordering::SeqCst);
                guard.release().await.ok();
            }
        });
    }
    let goes_on = async |what: &str| {
        let (before, started) = (grants.load(Ordering::SeqCst), Instant::now());
        while grants.load(Ordering::SeqCst) < before + 50 {
            assert!(started.elapsed() < STEP_TIMEOUT, "nobody gets a key {what}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    goes_on("at the start").await;
    cluster.nodes[0].kill().unwrap();
    cluster.wait_for_promotion(0).unwrap();
    goes_on("of the other nodes").await;
    cluster.nodes[0].restart().unwrap();
    cluster.wait_for_resync(0).unwrap();
    cluster.nodes[1].pause().unwrap();
    cluster.wait_for_promotion(1).unwrap();
    cluster.nodes[1].resume().unwrap();
    cluster.wait_for_resync(1).unwrap();
    goes_on("after two fail-overs").await;
    is_over.store(true, Ordering::Relaxed);
    while let Some(ended) = tasks.join_next().await {
        ended.unwrap();
    }
    let store = RedisStore::connect(&url).await.unwrap();
    for key in keys {
        let response = store.acquire_one(&lease(key)).await;
        assert!(matches!(response, Ok(Acquired::Granted { .. })), "{response:?}");
    }
}

mod release_check {
    use super::*;

    lockattr::conformance! {
        name: suite,
        open: storage,
        supports: {
            shared: yes,
            permits: yes,
            atomic_many: "a script touches one slot, so several keys are taken one by one",
            keep: yes,
            once_per: yes,
            token_blocks: yes,
            token_floor: yes,
            watch: yes,
            one_step: yes,
            queue: "a node does not know who listens on the others",
            any_executor: yes,
            processes: yes,
            fresh_clients: yes,
            waitlist: yes,
            recent_runs: yes,
        }
    }
}
