//! A cluster behind one address, whose first member is cut off from its peers but keeps its clients.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use lockattr::etcd_client::{Client, ConnectOptions};
use lockattr::store::custom::{Renewed, Store as _, Wake, Watch};
use lockattr::store::{EtcdOptions, EtcdStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::servers::{Server, etcd::Etcd, free_port, proxy};
use crate::stores::common::{TTL, error_cause, eventually, lease};

struct Cluster {
    members: Vec<Server>,
    is_cut: watch::Sender<bool>,
}

impl Cluster {
    async fn start() -> Self {
        let is_cut = watch::Sender::new(false);
        let ports = [(); 3].map(|()| free_port().unwrap());
        let mut proxies: Vec<u16> = Vec::new();
        for port in ports {
            // The first member's proxy cuts every request. The others recognize its requests by its own URL in a header.
            let mark = proxies.first().map_or_default(|first| format!("http://127.0.0.1:{first}\r\n"));
            let is_cut = is_cut.subscribe();
            let forward = |peer, member| forward_until_cut(peer, member, mark, is_cut);
            proxies.push(proxy::start((Ipv4Addr::LOCALHOST, port).into(), forward).await.unwrap().port());
        }

        // Started together, because none responds before a majority runs.
        let start = |member: Etcd| spawn_blocking(|| Server::start(member).unwrap());
        let starting: Vec<_> = Etcd::cluster_behind(&ports, &proxies).into_iter().map(start).collect();
        let mut members = Vec::new();
        for member in starting {
            members.push(member.await.unwrap());
        }
        Self { members, is_cut }
    }

    /// Sends new connections to the first member until it is cut off, and then to the member `fallback`. Counts those.
    async fn balancer(&self, fallback: usize) -> (SocketAddr, Arc<AtomicUsize>) {
        let fallback = self.members[fallback].endpoint.address();
        let is_cut = self.is_cut.subscribe();
        let reconnections = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&reconnections);

        let forward = move |mut client: TcpStream, mut member: TcpStream| async move {
            if *is_cut.borrow() {
                count.fetch_add(1, Ordering::SeqCst);
                member = TcpStream::connect(fallback).await?;
            }
            copy_bidirectional(&mut client, &mut member).await
        };
        (proxy::start(self.members[0].endpoint.address(), forward).await.unwrap(), reconnections)
    }
}

async fn forward_until_cut(
    mut peer: TcpStream,
    mut member: TcpStream,
    mark: String,
    mut is_cut: watch::Receiver<bool>,
) -> io::Result<()> {
    let mut head = [0; 1024];
    peer.peek(&mut head).await?;
    let is_affected = String::from_utf8_lossy(&head).contains(&mark);

    tokio::select! {
        biased;
        _ = is_cut.wait_for(|is_cut| *is_cut && is_affected) => Ok(()),
        copied = copy_bidirectional(&mut peer, &mut member) => copied.map(drop),
    }
}

async fn connect(address: SocketAddr) -> EtcdStore {
    let url = format!("etcd://{address}");
    eventually(async || EtcdStore::connect(&url).await.map_err(StoreError::refused)).await
}

/// Releases `key` until `watch` reports it, since it may not be listening yet.
async fn expect_wakeup(watch: &mut Watch, releaser: &EtcdStore, key: &str) {
    let freed = Wake::Freed(key.into());
    let woken = async { while watch.next().await.unwrap() != freed {} };
    let keep_releasing = async {
        loop {
            let job = lease(key);
            eventually(async || releaser.acquire_one(&job).await).await;
            eventually(async || releaser.release_one(&job, None).await).await;
            sleep(Duration::from_millis(100)).await;
        }
    };

    tokio::select! {
        woken = timeout(TTL, woken) => woken.expect(key),
        () = keep_releasing => {}
    }
}

async fn is_leaderless(store: &EtcdStore) -> bool {
    let read = timeout(Duration::from_secs(1), store.inspect("job")).await;
    matches!(read, Ok(Err(error)) if error_cause(&error).contains("no leader"))
}

#[tokio::test]
async fn renewals_and_wakeups_leave_a_member_that_is_cut_off() {
    let cluster = Cluster::start().await;
    let (address, _) = cluster.balancer(1).await;
    let holder = connect(address).await;
    let job = lease("job");
    eventually(async || holder.acquire_one(&job).await).await;

    // This store sends no requests, so its watch has to reconnect by itself.
    let mut watch = connect(address).await.watch().unwrap();
    let releaser = connect(cluster.members[2].endpoint.address()).await;
    expect_wakeup(&mut watch, &releaser, "before").await;

    cluster.is_cut.send_replace(true);

    expect_wakeup(&mut watch, &releaser, "after").await;
    assert!(matches!(eventually(async || holder.renew(&job).await).await, Renewed::Renewed { .. }));
}

#[tokio::test]
async fn reconnections_are_rare_and_spare_the_applications_client() {
    let cluster = Cluster::start().await;
    let (address, reconnections) = cluster.balancer(0).await;
    let store = connect(address).await;
    let options = ConnectOptions::new().with_require_leader(true);
    let client = Client::connect([cluster.members[0].endpoint.address().to_string()], Some(options)).await;
    let with_client = EtcdOptions::new().from_client(&client.unwrap());

    let started = Instant::now();
    cluster.is_cut.send_replace(true);
    let mut rejections = 0;
    while rejections < 20 {
        assert!(started.elapsed() < TTL, "{rejections} rejections, {reconnections:?} reconnections");
        let are_rejected = is_leaderless(&store).await && is_leaderless(&with_client).await;
        rejections += usize::from(are_rejected && reconnections.load(Ordering::SeqCst) > 0);
        sleep(Duration::from_millis(20)).await;
    }

    let reconnections = reconnections.load(Ordering::SeqCst) as u64;
    assert!(reconnections <= 1 + started.elapsed().as_secs() / 3, "{reconnections}");
}
