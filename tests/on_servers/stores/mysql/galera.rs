//! A Galera cluster with default settings and writes on both nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use lockattr::store::custom::{Acquired, Lease, Released, Renewed, Store};
use lockattr::store::{Level, MySqlStore};
use lockattr::{LockBuilder, Locker};
use lockattr_runtime::store::StoreExt as _;
use tokio::task::JoinSet;

use super::read_only::assert_no_write_while_read_only;
use super::server::Server;
use crate::servers::free_port;
use crate::stores::common::{lease, must_acquire};

/// Starts a node, and returns it with its group port. Without a `peer`, it bootstraps the cluster.
fn node(peer: Option<u16>, log_bin: bool) -> (Server, u16) {
    let [group, state, increments] = [(); 3].map(|()| free_port().unwrap());
    let peer = peer.map_or_default(|port| format!("127.0.0.1:{port}"));
    let server = Server::start(&[
        if log_bin { "log-bin" } else { "skip-log-bin" },
        "binlog-format=ROW",
        "innodb-autoinc-lock-mode=2",
        "wsrep-on=ON",
        "wsrep-provider=/usr/lib/galera/libgalera_smm.so",
        &format!("wsrep-cluster-address=gcomm://{peer}"),
        &format!("wsrep-node-address=127.0.0.1:{group}"),
        &format!("wsrep-sst-receive-address=127.0.0.1:{state}"),
        &format!(
            "wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:{group};\
             ist.recv_addr=127.0.0.1:{increments};gcache.size=16M"
        ),
    ]);
    (server, group)
}

async fn cluster() -> ([Server; 2], [MySqlStore; 2]) {
    let (first, port) = node(None, false);
    let store = first.store().await;
    let (second, _) = node(Some(port), false);
    // A joining node accepts connections before it serves queries.
    Locker::connect_with_retry(&second.url(), Duration::from_secs(30)).await.unwrap();
    let stores = [store, second.store().await];
    ([first, second], stores)
}

/// Races for `count` keys at once, which makes the stores batch their requests.
async fn race(stores: &[MySqlStore; 2], count: usize, once_per: Option<Duration>, name: &str) {
    let mut tasks = JoinSet::new();
    for key in 0..count {
        for store in stores.clone() {
            let mut lease = lease(&format!("{name}:{key}"));
            lease.once_per = once_per;
            tasks.spawn(async move {
                let response = store.acquire_one(&lease).await.unwrap();
                matches!(response, Acquired::Granted { .. }).then_some((store, lease))
            });
        }
    }
    let winners: Vec<(MySqlStore, Lease)> = tasks.join_all().await.into_iter().flatten().collect();
    assert_eq!(winners.len(), count, "{name}");
    for (store, lease) in winners {
        assert_eq!(store.release_one(&lease, None).await.unwrap(), Released::Released, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera; ci/full.sh --all runs it"]
async fn a_race_across_nodes_has_one_winner() {
    let (_servers, stores) = cluster().await;
    for round in 0..200 {
        race(&stores, 1, None, &format!("alone:{}", round / 2)).await;
        race(&stores, 1, Some(Duration::from_secs(366 * 86_400)), &format!("window:{round}")).await;
    }
    for round in 0..20 {
        race(&stores, 80, None, &format!("batched:{}", round / 2)).await;
    }
}

/// Also before the store knows that its server is a Galera node, as after a move from a plain MariaDB.
#[tokio::test]
#[ignore = "needs Galera; ci/full.sh --all runs it"]
async fn a_batched_update_requires_its_transaction() {
    let (server, _) = node(None, true);
    // The binary log has only the statements that changed a row.
    for update in server.batched_updates("show binlog events", "Info").await {
        assert!(update.contains("@@in_transaction"), "{update}");
    }
}

/// A conflict can abort a batch between two of its statements. That takes hundreds of conflicts to happen once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera; ci/full.sh --all runs it"]
async fn an_aborted_batch_changes_nothing() {
    let (_servers, stores) = cluster().await;
    let end = Instant::now() + Duration::from_secs(30);
    let mut tasks = JoinSet::new();
    for (task, store) in (0..48).zip(stores.into_iter().cycle()) {
        tasks.spawn(async move {
            let mut grants = 0;
            while Instant::now() < end {
                let job = lease(&format!("job:{}", task / 2));
                if let Acquired::Granted { .. } = store.acquire_one(&job).await.unwrap() {
                    assert_ne!(store.renew(&job).await.unwrap(), Renewed::Lost, "the grant was not stored");
                    assert_eq!(store.release_one(&job, None).await.unwrap(), Released::Released);
                    grants += 1;
                }
            }
            grants
        });
    }
    assert!(tasks.join_all().await.iter().all(|grants| *grants > 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Galera; ci/full.sh --all runs it"]
async fn every_kind_of_lock_excludes_across_nodes() {
    const PERMITS: u32 = 6;
    /// A request, and its share of `PERMITS` while it holds the key.
    type Kind = fn(&Locker, u32) -> (LockBuilder, u32);
    let kinds: [Kind; 4] = [
        |locker, _| (locker.lock("one"), PERMITS),
        |locker, task| (locker.lock_many(["shared".to_owned(), format!("own:{task}")]), PERMITS),
        |locker, task| (locker.lock("data").read(task > 1), if task > 1 { 1 } else { PERMITS }),
        |locker, _| (locker.lock("pool").permits(2), PERMITS / 2),
    ];

    let (_servers, stores) = cluster().await;
    for kind in kinds {
        let (inside, last_token) = (Arc::new(AtomicU32::new(0)), Arc::new(AtomicU64::new(0)));
        let mut tasks = JoinSet::new();
        for (task, store) in (0..8).zip(stores.iter().cycle()) {
            let locker = Locker::new(store.clone());
            let (inside, last_token) = (Arc::clone(&inside), Arc::clone(&last_token));
            tasks.spawn(async move {
                for _ in 0..25 {
                    let (request, share) = kind(&locker, task);
                    let guard = request.wait(Duration::from_secs(60)).acquire().await.unwrap();

                    assert!(inside.fetch_add(share, SeqCst) + share <= PERMITS, "too many holders");
                    let token = guard.held().token_of("shared").unwrap_or(guard.token()).get();
                    assert!(last_token.fetch_max(token, SeqCst) < token || share < PERMITS);
                    tokio::time::sleep(Duration::from_millis(2)).await;
                    inside.fetch_sub(share, SeqCst);

                    guard.release().await.unwrap();
                }
            });
        }
        tasks.join_all().await;
    }
}

/// A load balancer spreads the connections of one store over the nodes.
#[tokio::test]
#[ignore = "needs Galera; ci/full.sh --all runs it"]
async fn each_node_sees_what_the_other_has_committed() {
    let (_servers, [one, other]) = cluster().await;
    for _ in 0..300 {
        let job = lease("job");
        must_acquire(&one, &job).await;
        assert!(matches!(other.renew(&job).await.unwrap(), Renewed::Renewed { .. }));
        assert_eq!(other.release_one(&job, None).await.unwrap(), Released::Released);
    }
    let audit = one.audit().await.unwrap();
    assert_eq!(audit.level, Level::P2);
    assert!(audit.findings.iter().any(|finding| finding.text.contains("Galera")), "{audit:?}");
}

#[tokio::test]
#[ignore = "needs Galera; ci/full.sh --all runs it"]
async fn an_administrator_changes_no_record_on_a_read_only_node() {
    let (servers, stores) = cluster().await;
    assert_no_write_while_read_only(&servers[0], &stores[0]).await;
}
