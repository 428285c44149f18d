//! Unresponsive, dead or partitioned nodes, callers that are not polled, and forked processes.

use std::future::poll_fn;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::task::Poll;

use lockattr::FencingToken;
use lockattr::store::StoreError;
use lockattr::store::custom::ListRequest;
use lockattr_runtime::store::StoreExt as _;

use super::*;
use crate::fork::{poll_once, run_in_fork};

fn client(address: SocketAddr) -> Client {
    Client::open(format!("redis://{address}")).unwrap()
}

/// Hosts that accept connections and never respond.
fn unresponsive_hosts() -> [TcpListener; 4] {
    [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap())
}

fn clients(hosts: &[TcpListener]) -> impl Iterator<Item = Client> {
    hosts.iter().map(|host| client(host.local_addr().unwrap()))
}

#[tokio::test]
async fn a_caller_that_is_not_polled_blocks_no_other() {
    let cluster = Cluster::start(1, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    let mut unpolled = pin!(store.list(ListRequest::new("", None, 1)));
    assert!(poll_fn(|cx| Poll::Ready(unpolled.as_mut().poll(cx).is_pending())).await);
    let listed =
        tokio::time::timeout(STEP_TIMEOUT / 6, store.clone().list(ListRequest::new("", None, 1))).await;
    assert_eq!(listed.expect("it waits for the other caller").unwrap(), []);
}

/// The store reads the slot map from the first node, which has lost its peers and still claims its old slots.
#[tokio::test]
async fn the_slot_map_of_a_partitioned_node_is_ignored() {
    let cluster = Cluster::start(2, false).unwrap();
    let nodes = [0, 1].map(|node: usize| cluster.nodes[node].endpoint.address());
    let store = RedisStore::connect(&format!("redis+cluster://{}", nodes[0])).await.unwrap();
    acquire_new_key(&store, HASH_TAGS[0]).await;
    let ids = nodes.map(|node| cluster::send_checked(node, "CLUSTER MYID").unwrap());
    for (node, id) in nodes.iter().zip(ids.iter().rev()) {
        cluster::send_checked(*node, &format!("CLUSTER FORGET {}", id.lines().nth(1).unwrap())).unwrap();
    }
    assign_slots(nodes[1], "0 8191");
    while !cluster::send_checked(nodes[0], "CLUSTER INFO").unwrap().contains("cluster_state:fail") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for tag in HASH_TAGS {
        acquire_new_key(&store, tag).await;
    }
    // The record on the partitioned node is no longer listed.
    let listed = eventually(async || store.list(ListRequest::new("lockattr:", None, 9)).await).await;
    assert_eq!(listed.len(), 2, "{listed:?}");
}

#[tokio::test]
async fn unresponsive_seed_nodes_do_not_prevent_connecting() {
    let cluster = Cluster::start(1, false).unwrap();
    let silent = unresponsive_hosts();
    let hosts: Vec<_> = clients(&silent).chain([client(cluster.nodes[0].endpoint.address())]).collect();
    acquire_new_key(&RedisOptions::new().open_cluster(&hosts[0], &hosts[1..]), HASH_TAGS[0]).await;
}

/// The node that supplied the slot map is dead, and the other seed nodes do not respond.
#[tokio::test]
async fn locks_work_while_no_seed_node_responds() {
    let mut cluster = Cluster::start(3, false).unwrap();
    for node in &cluster.nodes {
        cluster::send_checked(node.endpoint.address(), "CONFIG SET cluster-require-full-coverage no")
            .unwrap();
    }
    let silent = unresponsive_hosts();
    let first = client(cluster.nodes[0].endpoint.address());
    let store = RedisOptions::new().open_cluster(&first, &clients(&silent).collect::<Vec<_>>());
    acquire_new_key(&store, HASH_TAGS[1]).await;
    cluster.nodes[0].kill().unwrap();
    // Wait until the store has noticed.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let leases = [1, 2].map(|number| lease(&format!("{}:of two, {number}", HASH_TAGS[1])));
    let used = async {
        assert!(matches!(store.acquire_many(&leases).await, Ok(Acquired::Granted { .. })));
        assert!(store.inspect(&leases[0].key).await.unwrap().is_some());
        assert_eq!(store.release_many(&leases, None).await.unwrap(), Released::Released);
    };
    tokio::time::timeout(Duration::from_secs(2), used).await.expect("it waits for the dead node");
}

#[tokio::test]
async fn requests_in_a_forked_child_fail_at_once() {
    fn fails_as_forked<T>(request: impl Future<Output = Result<T, StoreError>>) -> bool {
        matches!(poll_once(request), Poll::Ready(Err(error)) if common::error_cause(&error).contains("forked"))
    }
    let cluster = Cluster::start(2, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    acquire_new_key(&store, HASH_TAGS[0]).await;
    let code = run_in_fork(|| {
        let force = |tag| fails_as_forked(store.force_release(tag, FencingToken::new(1)));
        // The store has no connection to the second node yet.
        let all = [
            fails_as_forked(store.list(ListRequest::new("", None, 1))),
            fails_as_forked(store.audit()),
            force(HASH_TAGS[0]),
            force(HASH_TAGS[1]),
        ];
        u8::from(all != [true; 4])
    });
    assert_eq!(code, Some(0));
}
