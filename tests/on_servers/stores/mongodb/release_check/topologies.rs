//! MongoDB as it is deployed: a replica set of three members, a standalone server, and a router.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::store::custom::{ListRequest, Store as _};
use lockattr::store::{MongoDbOptions, MongoDbStore};
use lockattr_runtime::store::StoreExt as _;
use mongodb::Client;
use mongodb::bson::{Document, doc};
use tokio::io::AsyncWriteExt as _;

use super::write_concerns::{MAJORITY, Watched};
use crate::servers::mongodb::{MongoDb, REPLICA_SET, Router};
use crate::servers::{Program, Server, free_port, proxy};
use crate::stores::common::{TTL, error_cause, lease};
use crate::stores::contenders::Contenders;

lockattr::conformance! {
    name: standalone,
    open: |name: String| async move {
        let place = Server::shared("mongodb-standalone", || Box::new(MongoDb::standalone(&[]))).unwrap();
        MongoDbOptions::new().collection(name).connect(&MongoDb::default().url(place.address())).await.unwrap()
    },
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "one update changes one document",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "change streams need a replica set",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: yes,
        recent_runs: yes,
    }
}

async fn command(member: &Server, command: Document) -> mongodb::error::Result<Document> {
    Client::with_uri_str(member.url()).await?.database("admin").run_command(command).await
}

/// Waits until the set has one primary and two secondaries, and returns the primary's index.
async fn wait_for_primary(members: &[Server]) -> usize {
    let started = Instant::now();
    loop {
        let (mut primary, mut secondaries) = (None, 0);
        for (index, member) in members.iter().enumerate() {
            let hello = command(member, doc! {"hello": 1}).await.unwrap_or_default();
            if hello.get_bool("isWritablePrimary").unwrap_or_default() {
                primary = Some(index);
            }
            secondaries += usize::from(hello.get_bool("secondary").unwrap_or_default());
        }
        if let (Some(primary), 2) = (primary, secondaries) {
            return primary;
        }
        assert!(started.elapsed() < TTL, "the replica set does not recover");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_admits_no_second_holder_and_loses_no_lock() {
    let mut members = [(); 3].map(|()| Server::start(MongoDb::member()).unwrap());
    let hosts = members.each_ref().map(|member| member.endpoint.address().to_string());
    let config: Vec<Document> = (0..).zip(&hosts).map(|(id, host)| doc! {"_id": id, "host": host}).collect();
    command(&members[0], doc! {"replSetInitiate": {"_id": REPLICA_SET, "members": config}}).await.unwrap();
    let killed = wait_for_primary(&members).await;

    let url = format!("mongodb://{}/app?replicaSet={REPLICA_SET}", hosts.join(","));
    let (holder, rival) = (Locker::connect(&url).await.unwrap(), Locker::connect(&url).await.unwrap());
    // With the default `expires`, and the default election timeout.
    let guard = holder.lock("leader").acquire().await.unwrap();
    let contenders = Contenders::start(&url, Duration::from_secs(10)).await;
    contenders.wait_for_progress("at the start").await;
    let watched = Watched::open_all(hosts.join(","), &[""]).await;
    Watched::expect_all(&watched, MAJORITY).await;

    members[killed].kill().unwrap();
    // These first see the replica set while it has no primary.
    let late = Watched::open_all(hosts.join(","), &[""]).await;
    tokio::join!(
        contenders.wait_for_progress("after the primary was killed"),
        Watched::expect_all(&watched, MAJORITY),
        Watched::expect_all(&late, MAJORITY),
    );
    members[killed].restart().unwrap();

    let demoted = wait_for_primary(&members).await;
    command(&members[demoted], doc! {"replSetStepDown": 15}).await.unwrap();
    contenders.wait_for_progress("after a step-down").await;
    Watched::expect_all(&watched, MAJORITY).await;

    let paused = wait_for_primary(&members).await;
    assert_ne!(paused, demoted);
    members[paused].pause().unwrap();
    contenders.wait_for_progress("while the primary is paused").await;
    members[paused].resume().unwrap();
    contenders.wait_for_progress("after the former primary has resumed").await;
    contenders.stop().await;

    wait_for_primary(&members).await;
    let error = rival.lock("leader").wait(Duration::from_secs(2)).acquire().await.unwrap_err();
    assert!(error.is_busy(), "{error}");
    guard.check().unwrap();
    guard.release().await.unwrap();
}

#[tokio::test]
async fn an_arbiter_is_reported_and_locks_stay_listable_without_a_majority() {
    let mut members = [(); 3].map(|()| Server::start(MongoDb::member()).unwrap());
    let [primary, secondary, arbiter] =
        members.each_ref().map(|member| member.endpoint.address().to_string());
    let config = vec![
        doc! {"_id": 0, "host": primary},
        doc! {"_id": 1, "host": secondary, "priority": 0},
        doc! {"_id": 2, "host": arbiter, "arbiterOnly": true},
    ];
    command(&members[0], doc! {"replSetInitiate": {"_id": REPLICA_SET, "members": config}}).await.unwrap();
    while !command(&members[0], doc! {"hello": 1}).await.unwrap().get_bool("isWritablePrimary").unwrap() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let store = MongoDbStore::connect(&members[0].url()).await.unwrap();
    assert!(store.audit().await.unwrap().findings.iter().any(|finding| finding.text.contains("arbiter")));
    members[1].kill().unwrap();
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(error_cause(&error).contains("arbiter"), "{error:?}");
    MongoDbStore::connect(&members[0].url())
        .await
        .unwrap()
        .list(ListRequest::new("", None, 10))
        .await
        .unwrap();
}

/// Forwards to a router's port for load balancers.
async fn start_balancer(port: u16) -> SocketAddr {
    // Version 2 of the PROXY protocol, for TCP from 127.0.0.1:12345 to 127.0.0.1:12346.
    const HEADER: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\x7f\0\0\x01\x7f\0\0\x01\x30\x39\x30\x3a";
    let balancer = proxy::start((Ipv4Addr::LOCALHOST, port).into(), |mut client, mut router| async move {
        router.write_all(HEADER).await?;
        tokio::io::copy_bidirectional(&mut client, &mut router).await
    });
    balancer.await.unwrap()
}

#[tokio::test]
async fn routers_and_load_balancers_keep_majority() {
    let config = Server::start(MongoDb::standalone(&["--configsvr", "--replSet", REPLICA_SET])).unwrap();
    let config_server = config.endpoint.address();
    let members = [doc! {"_id": 0, "host": config_server.to_string()}].to_vec();
    let set = doc! {"_id": REPLICA_SET, "configsvr": true, "members": members};
    command(&config, doc! {"replSetInitiate": set}).await.unwrap();

    let balancer_port = free_port().unwrap();
    let router = Server::start(Router { config_server, balancer_port }).unwrap();
    // The config server also becomes the only shard.
    command(&router, doc! {"transitionFromDedicatedConfigServer": 1}).await.unwrap();

    let lockers = Watched::open_all(router.endpoint.address(), &["", "directConnection=true"]).await;
    Watched::expect_all(&lockers, MAJORITY).await;
    let balanced = Watched::open_all(start_balancer(balancer_port).await, &["loadBalanced=true"]).await;
    Watched::expect_all(&balanced, MAJORITY).await;
}
