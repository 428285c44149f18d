//! A primary with replicas, monitored by Sentinels: the conformance suite with `replicas=1`, and failovers.

use std::time::Duration;

use lockattr::redis::Client;
use lockattr::store::custom::{Acquired, Released, Renewed, Store};
use lockattr::store::{Level, RedisOptions, RedisStore};
use lockattr_runtime::store::StoreExt as _;

use super::server::{self, Server, lease};
use crate::servers::redis::Redis;
use crate::servers::sentinel::{self, Sentinel, SentinelGroup};
use crate::servers::{self, Program};
use crate::stores::common::{self, error_cause, eventually, permanent_error};

/// Opens a store for the conformance suite, in its own database on a primary with one replica and three Sentinels.
async fn storage(name: String) -> RedisStore {
    let shared = |name: &str, program: Box<dyn Program>| servers::Server::shared(name, || program).unwrap();
    let primary = shared("redis-primary", Box::new(Redis::with(&["--databases", "1000"])));
    shared("redis-replica", Box::new(Redis::replica_of(primary.port).args(&["--databases", "1000"])));
    let url = sentinel::url(["a", "b", "c"].map(|name| {
        let sentinel = Sentinel { primary: primary.port, quorum: 2, options: Vec::new() };
        shared(&format!("redis-sentinel-{name}"), Box::new(sentinel)).address()
    }));
    let primary = format!("redis://{}", primary.address());
    server::create_suite_user(&primary, &["+wait"]);
    let (url, number) = (url.replacen("//", "//locks:any@", 1), server::database_number(&primary, &name));
    RedisStore::connect(&format!("{url}&db={number}&replicas=1")).await.unwrap()
}

/// A paused primary resumes as a primary until it is reconfigured, and serves the connections that stayed open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_former_primary_cannot_grant_when_a_replica_is_required() {
    let watched = SentinelGroup::start(1).unwrap();
    let url = watched.url();
    let open = async |url: &str| RedisStore::connect(url).await.unwrap();
    let (safe, unsafe_) = (open(&format!("{url}&replicas=1")).await, open(&url).await);
    let held = lease("held");
    assert!(matches!(safe.acquire_one(&held).await, Ok(Acquired::Granted { .. })));
    let level = async |store: &RedisStore| store.audit().await.unwrap().level;
    assert_eq!((level(&safe).await, level(&unsafe_).await), (Level::P2, Level::None));

    let former = watched.primary().unwrap();
    watched.servers[former].pause().unwrap();
    let primary = watched.wait_for_promotion(former).unwrap();
    let elsewhere = open(&url).await;
    assert!(
        matches!(elsewhere.acquire_one(&lease("held")).await, Ok(Acquired::Taken { .. })),
        "it was forgotten"
    );
    for key in ["job", "other"] {
        assert!(matches!(elsewhere.acquire_one(&lease(key)).await, Ok(Acquired::Granted { .. })));
    }
    watched.servers[former].resume().unwrap();
    // This is why the option exists.
    assert!(matches!(unsafe_.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));
    let late = lease("other");
    let error = safe.acquire_one(&late).await.unwrap_err();
    assert!(error.is_unknown() && error_cause(&error).contains("0 of the 1 replicas"), "{error:?}");
    let response = eventually(async || safe.acquire_one(&late).await).await;
    assert!(matches!(response, Acquired::Taken { .. }), "{response:?}");

    // The new primary has no replica yet.
    assert!(safe.renew(&held).await.is_err_and(|error| error.is_unknown()));
    watched.demote(former, primary).unwrap();
    assert!(matches!(eventually(async || safe.renew(&held).await).await, Renewed::Renewed { .. }));
    assert_eq!(safe.release_one(&held, None).await.unwrap(), Released::Released);
}

/// A former primary that was partitioned from its replicas is reachable again, before it has learned of the new one.
#[tokio::test]
async fn the_store_moves_from_a_primary_that_rejects_writes_to_the_new_one() {
    let [former, next] = [(); 2].map(|()| Server::start_with_port(&[]));
    let sentinel = Sentinel { primary: former.port(), quorum: 1, options: Vec::new() };
    let sentinel = servers::Server::start(sentinel).unwrap();
    let store = RedisStore::connect(&sentinel.url()).await.unwrap();

    former.execute(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    let refused = async || {
        let error = store.acquire_one(&lease("job")).await.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("`min-replicas-to-write`"), "{error:?}");
        let clients: String = former.query(&["CLIENT", "LIST"]);
        // `cmd` is the last command, which may be a health check by now.
        let others = ["name=sentinel", "cmd=client", "cmd=config"];
        let ours = clients.lines().find(|client| !others.iter().any(|other| client.contains(other)));
        ours.and_then(|client| client.split(' ').next())
            .map(ToOwned::to_owned)
            .expect("the store is connected")
    };

    let connection = refused().await;
    for _ in 0..25 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(refused().await, connection, "there is no other primary yet");
    }

    let send = |command: &[&str]| Redis::send(sentinel.endpoint.address(), command).unwrap();
    send(&["SENTINEL", "REMOVE", "locks"]);
    send(&["SENTINEL", "MONITOR", "locks", "127.0.0.1", &next.port().to_string(), "1"]);
    let response = eventually(async || store.acquire_one(&lease("job")).await).await;
    assert!(matches!(response, Acquired::Granted { .. }), "{response:?}");
}

/// A former primary is partitioned from the Sentinels and its replicas, but still responds to this process.
#[tokio::test]
async fn the_store_leaves_a_replaced_primary_that_still_responds() {
    let [former, next] = [(); 2].map(|()| Server::start_with_port(&[]));
    let sentinel = Sentinel { primary: former.port(), quorum: 1, options: Vec::new() };
    let sentinel = servers::Server::start(sentinel).unwrap();
    let store = RedisStore::connect(&sentinel.url()).await.unwrap();
    store.acquire_one(&lease("job")).await.unwrap();
    let send = |command: &[&str]| Redis::send(sentinel.endpoint.address(), command).unwrap();
    send(&["SENTINEL", "REMOVE", "locks"]);
    send(&["SENTINEL", "MONITOR", "locks", "127.0.0.1", &next.port().to_string(), "1"]);
    // Less than the lease: after that the former primary would grant the key too.
    for _ in 0..300 {
        // Requests fail while the store reconnects.
        if let Ok(Acquired::Granted { .. }) = store.acquire_one(&lease("job")).await {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("it stays with the server that has the lock");
}

#[tokio::test]
async fn a_lock_outlives_its_primary() {
    let mut watched = SentinelGroup::start(1).unwrap();
    let store = RedisStore::connect(&format!("{}&replicas=1", watched.url())).await.unwrap();
    let held = lease("held");
    assert!(matches!(store.acquire_one(&held).await, Ok(Acquired::Granted { .. })));
    let former = watched.primary().unwrap();
    watched.servers[former].kill().unwrap();
    let primary = watched.wait_for_promotion(former).unwrap();
    let response = eventually(async || store.acquire_one(&lease("held")).await).await;
    assert!(matches!(response, Acquired::Taken { .. }), "{response:?}");
    watched.servers[former].restart().unwrap();
    watched.demote(former, primary).unwrap();
    assert!(matches!(eventually(async || store.renew(&held).await).await, Renewed::Renewed { .. }));
}

#[tokio::test]
async fn sentinel_misconfigurations_are_explained() {
    let primary = Server::start_with_port(&["--requirepass", "hunter2"]);
    let port = primary.port();
    let sentinel =
        servers::Server::start(Sentinel { primary: port, quorum: 1, options: Vec::new() }).unwrap();
    let address = sentinel.endpoint.address();
    let named = |name: &str| format!("redis+sentinel://:hunter2@{address}/{name}");
    common::call_every_method(&RedisStore::connect(&named("locks")).await.unwrap()).await.unwrap();
    let refused = async |url: &str| permanent_error(RedisStore::connect(url).await);
    assert!(refused(&named("lock")).await.contains("no primary named `lock`"));
    assert!(refused(&format!("redis+sentinel://{address}/locks")).await.contains("password"));
    assert!(refused(&format!("redis://{address}")).await.contains("redis+sentinel://"));
    let mut other = Server::start_with_port(&[]);
    let text = refused(&format!("redis+sentinel://127.0.0.1:{}/locks", other.port())).await;
    assert!(text.contains("not a Sentinel"), "{text}");
    let down = format!("127.0.0.1:{}", other.port());
    other.kill();
    let text = common::retryable_error(
        RedisStore::connect(&format!("redis+sentinel://:hunter2@{down}/locks")).await,
    );
    assert!(text.contains(&format!("the Sentinel at {down}")) && text.contains("refused"), "{text}");

    // Sentinels have their own users and passwords.
    Redis::send(address, &["ACL", "SETUSER", "default", "resetpass", ">other:@", "on"]).unwrap();
    assert!(refused(&named("locks")).await.contains("sentinel_password="));
    let url = format!("{}?sentinel_password=other%3A%40", named("locks"));
    let store = RedisStore::connect(&url).await.unwrap();
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));

    let client = Client::open("redis://:hunter2@any").unwrap();
    let sentinels = [Client::open(format!("redis://:other%3A%40@{address}")).unwrap()];
    let store = RedisOptions::new().open_sentinel(&client, "locks", sentinels);
    assert!(matches!(store.acquire_one(&lease("job")).await, Ok(Acquired::Taken { .. })));
}

mod release_check {
    use super::*;

    lockattr::conformance! {
        name: suite,
        open: storage,
        supports: {
            shared: yes,
            permits: yes,
            atomic_many: yes,
            keep: yes,
            once_per: yes,
            token_blocks: yes,
            token_floor: yes,
            watch: yes,
            one_step: yes,
            queue: "no replica could have a lock that a release hands on",
            any_executor: yes,
            processes: yes,
            fresh_clients: yes,
            waitlist: yes,
            recent_runs: yes,
        }
    }
}
