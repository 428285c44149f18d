//! Creating and checking a bucket, and what else it may contain.

use std::time::Duration;

use futures_util::future::join_all;
use lockattr::Locker;
use lockattr::store::custom::{Acquired, Lease, ListRequest, Owner, Released, Store};
use lockattr::store::{Level, NatsOptions, NatsStore};
use lockattr_runtime::store::StoreExt as _;

use super::{connect, start, stream_info};
use crate::servers::Server;
use crate::servers::nats::{Nats, create_bucket, request};
use crate::stores::common::{lease, must_acquire, permanent_error, retryable_error};

fn url(server: &Server, rest: &str) -> String {
    format!("nats://{}/{rest}", server.endpoint.address())
}

#[tokio::test]
async fn a_bucket_is_created_only_on_request() {
    let server = start();
    let text = permanent_error(NatsStore::connect(&url(&server, "locks")).await);
    assert!(
        text.contains("nats kv add locks --replicas 1") && text.contains("lockattr_migrate=true"),
        "{text}"
    );
    let text =
        permanent_error(NatsOptions::new().migrate(true).replicas(3).connect(&url(&server, "locks")).await);
    assert!(text.contains("`replicas=1`"), "{text}");
    join_all((0..8).map(|_| connect(&server))).await;
    must_acquire(&NatsStore::connect(&url(&server, "locks")).await.unwrap(), &lease("job")).await;

    let plain = Server::start(Nats::default().without_jetstream()).unwrap();
    let error = NatsStore::connect(&plain.url()).await.unwrap_err().to_string();
    assert!(error.contains("JetStream"), "{error}");
    let text = retryable_error(NatsStore::connect(&url(&server, "locks?domain=elsewhere")).await);
    assert!(text.contains("`domain=`"), "{text}");
}

#[tokio::test]
async fn a_bucket_that_could_lose_a_held_lock_is_rejected() {
    let server = start();
    connect(&server).await;
    let cases = [
        (r#","max_age":3600000000000"#, "has a TTL"),
        (r#","max_msgs":1000,"discard":"old""#, "discards old messages"),
        (r#","max_bytes":100000,"discard":"old""#, "discards old messages"),
        (r#","retention":"interest""#, "once they are consumed"),
        (r#","retention":"workqueue""#, "once they are consumed"),
        (r#","subjects":[],"mirror":{"name":"KV_locks"}"#, "copies another bucket"),
        (r#","sources":[{"name":"KV_locks"}]"#, "copies another bucket"),
        (r#","subject_transform":{"src":">","dest":"other.>"}"#, "its own subject"),
        (r#","subjects":["orders.>"]"#, "its own subject"),
        (r#","no_ack":true"#, "does not confirm"),
        (r#","discard_new_per_subject":true"#, "does not confirm"),
    ];
    for (n, (settings, words)) in cases.into_iter().enumerate() {
        create_bucket(server.endpoint.address(), &format!("b{n}"), settings).unwrap();
        let text =
            permanent_error(NatsStore::connect(&url(&server, &format!("b{n}?lockattr_migrate=true"))).await);
        assert!(text.contains(words) && text.contains("nats kv add"), "{settings}: {text}");
    }
}

#[tokio::test]
async fn a_ttl_that_is_added_later_stops_new_locks() {
    let server = start();
    let store = connect(&server).await;
    let mut config = stream_info(server.endpoint.address())["config"].take();
    config["max_age"] = 3_600_000_000_000_u64.into();
    request(server.endpoint.address(), "$JS.API.STREAM.UPDATE.KV_locks", "", &config.to_string()).unwrap();
    // Otherwise the store notices within a minute.
    store.audit().await.unwrap_err();
    let error = store.acquire_one(&lease("job")).await.unwrap_err();
    assert!(format!("{error:?}").contains("has a TTL"), "{error:?}");
}

#[tokio::test]
async fn the_audit_claims_only_what_it_sees_or_is_told() {
    let server = start();
    connect(&server).await;
    create_bucket(server.endpoint.address(), "memory", r#","storage":"memory""#).unwrap();
    create_bucket(server.endpoint.address(), "limited", r#","max_bytes":100000"#).unwrap();
    create_bucket(server.endpoint.address(), "unpurged", r#","deny_purge":true,"allow_rollup_hdrs":false"#)
        .unwrap();
    for (rest, level, words) in [
        ("unpurged?sync_interval=always", Level::P2, "`deny_purge`"),
        ("locks", Level::None, "set `sync_interval: always`"),
        ("locks?sync_interval=always", Level::P2, "a client cannot check"),
        ("memory?sync_interval=always", Level::None, "in memory"),
        ("limited?sync_interval=always", Level::P2, "size limit"),
    ] {
        let audit = NatsStore::connect(&url(&server, rest)).await.unwrap().audit().await.unwrap();
        assert_eq!(audit.level, level, "{rest}: {audit:?}");
        assert!(audit.findings.iter().any(|finding| finding.text.contains(words)), "{rest}: {audit:?}");
    }
}

#[tokio::test]
async fn the_options_can_declare_that_every_write_is_synced() {
    let server = start();
    connect(&server).await;

    for (is_set, level) in [(true, Level::P2), (false, Level::None)] {
        let store =
            NatsOptions::new().sync_interval_always(is_set).connect(&url(&server, "locks")).await.unwrap();
        assert_eq!(store.audit().await.unwrap().level, level);
    }
}

#[tokio::test]
async fn the_audit_warns_of_a_first_revision_which_a_new_bucket_lacks() {
    let server = start();
    create_bucket(server.endpoint.address(), "late", r#","first_seq":1000"#).unwrap();

    for (rest, count) in [("late", 1), ("locks?lockattr_migrate=true", 0)] {
        let audit = NatsStore::connect(&url(&server, rest)).await.unwrap().audit().await.unwrap();
        let warnings = audit.findings.iter().filter(|finding| finding.text.contains("`first_seq`"));
        assert_eq!(warnings.count(), count, "{rest}: {audit:?}");
    }
}

#[tokio::test]
async fn any_key_is_a_lock_of_its_own() {
    let server = start();
    let locker = Locker::new(connect(&server).await).prefix(&"é".repeat(64)).unwrap();
    let long = "é".repeat(127);
    let keys = ["a.b", "a.*", "a.>", "*", ">", ".", "a b", "a=2Eb", "a..b", "$JS.API.INFO", "\"", &long];
    let mut guards = Vec::new();
    for key in keys {
        guards.push(locker.lock(key).acquire().await.unwrap());
    }
    let mut listed: Vec<String> =
        locker.list("", None, 100).await.unwrap().iter().map(|record| record.key.to_string()).collect();
    listed.retain(|key| keys.contains(&key.as_str()));
    assert_eq!(listed.len(), keys.len(), "{listed:?}");
}

/// `nats kv del` and `nats kv purge` publish these headers.
#[tokio::test]
async fn a_tombstone_blocks_no_key_and_is_collected() {
    let server = start();
    let store = connect(&server).await;
    let publish = |name: &str, headers: &str, body: &str| {
        request(server.endpoint.address(), &format!("$KV.locks.{name}"), headers, body).unwrap()
    };
    for headers in ["KV-Operation: DEL\r\n", "KV-Operation: PURGE\r\nNats-Rollup: sub\r\n"] {
        let first = lease("job");
        let token = must_acquire(&store, &first).await;
        publish("job", headers, "");
        assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap(), []);
        let second = lease("job");
        assert!(must_acquire(&connect(&server).await, &second).await > token);
        assert_eq!(store.release_one(&first, None).await.unwrap(), Released::NotHeld);
        publish("job", headers, "");
    }
    must_acquire(&store, &lease("held")).await;
    publish("theirs", "", "another application's value");
    publish("their.key", "", "another application's value");
    while store.collect(Duration::ZERO, 100).await.unwrap() > 0 {}
    assert_eq!(stream_info(server.endpoint.address())["state"]["messages"], 3);
    assert!(matches!(store.acquire_one(&lease("held")).await.unwrap(), Acquired::Taken { .. }));
}

/// With more records than a consumer's batch, and with a history of each key. `LOCKATTR_TEST_RECORDS=200000` sets the
/// size, and `--nocapture` shows the times.
#[tokio::test]
async fn a_large_bucket_is_listed_and_collected() {
    let keys: usize = std::env::var("LOCKATTR_TEST_RECORDS").map_or(1500, |count| count.parse().unwrap());
    let server = start();
    create_bucket(server.endpoint.address(), "locks", r#","max_msgs_per_subject":5"#).unwrap();
    let store = connect(&server).await;
    let hour = Duration::from_secs(3600);
    let leases: Vec<_> = (0..keys).map(|n| Lease::new(format!("order:{n}"), Owner::random(), hour)).collect();
    for (n, chunk) in leases.chunks(50).enumerate() {
        join_all(chunk.iter().map(|lease| must_acquire(&store, lease))).await;
        let held = usize::from(n >= keys / 50 - 30);
        join_all(chunk[held..].iter().map(async |lease| store.release_one(lease, None).await.unwrap())).await;
    }
    let started = std::time::Instant::now();
    assert_eq!(store.list(ListRequest::new("order:", None, 100)).await.unwrap().len(), 30);
    eprintln!("listed in {:.1?}", started.elapsed());
    assert_eq!(store.collect(hour, 1000).await.unwrap(), 0);
    let started = std::time::Instant::now();
    while store.collect(Duration::ZERO, 1000).await.unwrap() > 0 {}
    eprintln!("collected in {:.1?}", started.elapsed());
    assert_eq!(store.estimate_usage("").await.unwrap().unwrap().records, 30);
    assert_eq!(stream_info(server.endpoint.address())["state"]["consumer_count"], 0);
}
