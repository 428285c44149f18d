//! Unresponsive, dead or partitioned nodes, callers that are not polled, and forked processes.

use std::future::poll_fn;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::task::Poll;

use lockattr::lease::FencingToken;
use lockattr::store::StoreError;

use super::*;
use crate::forked::{in_a_child, once};

fn client(address: SocketAddr) -> Client {
    Client::open(format!("redis://{address}")).unwrap()
}

/// Hosts that accept connections and never respond.
fn silent() -> [TcpListener; 4] {
    [(); 4].map(|()| TcpListener::bind("127.0.0.1:0").unwrap())
}

fn clients(hosts: &[TcpListener]) -> impl Iterator<Item = Client> {
    hosts.iter().map(|host| client(host.local_addr().unwrap()))
}

#[tokio::test]
async fn a_caller_that_is_not_polled_holds_up_nobody() {
    let cluster = Cluster::start(1, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    let mut unpolled = pin!(store.list("", None, 1));
    assert!(poll_fn(|cx| Poll::Ready(unpolled.as_mut().poll(cx).is_pending())).await);
    let listed = tokio::time::timeout(PATIENCE / 6, store.clone().list("", None, 1)).await;
    assert_eq!(listed.expect("it waits for the other caller").unwrap(), []);
}

/// The store reads the slot map from the first node, which has lost its peers and still claims its old slots.
#[tokio::test]
async fn a_node_that_was_cut_off_is_not_believed() {
    let cluster = Cluster::start(2, false).unwrap();
    let nodes = [0, 1].map(|node: usize| cluster.nodes[node].endpoint.address());
    let store = RedisStore::connect(&format!("redis+cluster://{}", nodes[0])).await.unwrap();
    take(&store, PLACES[0]).await;
    let ids = nodes.map(|node| cluster::send_checked(node, "CLUSTER MYID").unwrap());
    for (node, id) in nodes.iter().zip(ids.iter().rev()) {
        cluster::send_checked(*node, &format!("CLUSTER FORGET {}", id.lines().nth(1).unwrap())).unwrap();
    }
    take_over(nodes[1], "0 8191");
    while !cluster::send_checked(nodes[0], "CLUSTER INFO").unwrap().contains("cluster_state:fail") {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for tag in PLACES {
        take(&store, tag).await;
    }
    // The record on the partitioned node is no longer listed.
    let listed = eventually(async || store.list("lockattr:", None, 9).await).await;
    assert_eq!(listed.len(), 2, "{listed:?}");
}

#[tokio::test]
async fn hosts_that_never_answer_do_not_hide_the_others() {
    let cluster = Cluster::start(1, false).unwrap();
    let silent = silent();
    let hosts: Vec<_> = clients(&silent).chain([client(cluster.nodes[0].endpoint.address())]).collect();
    take(&RedisOptions::new().open_cluster(&hosts[0], &hosts[1..]), PLACES[0]).await;
}

/// The node that supplied the slot map is dead, and the other seed nodes do not respond.
#[tokio::test]
async fn keys_are_used_while_there_is_nobody_to_ask_for_the_nodes() {
    let mut cluster = Cluster::start(3, false).unwrap();
    for node in &cluster.nodes {
        cluster::send_checked(node.endpoint.address(), "CONFIG SET cluster-require-full-coverage no")
            .unwrap();
    }
    let silent = silent();
    let first = client(cluster.nodes[0].endpoint.address());
    let store = RedisOptions::new().open_cluster(&first, &clients(&silent).collect::<Vec<_>>());
    take(&store, PLACES[1]).await;
    cluster.nodes[0].kill().unwrap();
    // Wait until the store has noticed.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let leases = [1, 2].map(|number| lease(&format!("{}:of two, {number}", PLACES[1])));
    let used = async {
        assert!(matches!(store.acquire_many(&leases).await, Ok(AcquiredMany::Granted { .. })));
        assert!(store.inspect(&leases[0].key).await.unwrap().is_some());
        assert_eq!(store.release_many(&leases, None).await.unwrap(), [Released::Released; 2]);
    };
    tokio::time::timeout(Duration::from_secs(2), used).await.expect("it waits for the dead node");
}

#[tokio::test]
async fn a_forked_child_is_refused_at_once() {
    fn is_refused<T>(request: impl Future<Output = Result<T, StoreError>>) -> bool {
        matches!(once(request), Poll::Ready(Err(error)) if common::why(&error).contains("forked"))
    }
    let cluster = Cluster::start(2, false).unwrap();
    let store = RedisStore::connect(&cluster.url()).await.unwrap();
    take(&store, PLACES[0]).await;
    let code = in_a_child(|| {
        let force = |tag| is_refused(store.force_release(tag, FencingToken::new(1)));
        // The store has no connection to the second node yet.
        let all = [
            is_refused(store.list("", None, 1)),
            is_refused(store.audit()),
            force(PLACES[0]),
            force(PLACES[1]),
        ];
        u8::from(all != [true; 4])
    });
    assert_eq!(code, Some(0));
}
