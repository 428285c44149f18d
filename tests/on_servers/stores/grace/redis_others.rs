//! What the grace period must not cost on Redis.

use std::time::Duration;

use lockattr::Locker;
use lockattr::store::custom::Store;
use lockattr::store::{Level, RedisStore};
use tokio::time::sleep;

use super::{Holders, assert_grace, assert_no_grace, audit_text, connect, wait_until, with_parameter};
use crate::servers::Server;
use crate::servers::redis::{Redis, with_grace};
use crate::stores::common::{lease, must_acquire};
use crate::stores::redis::access::MIN_PERMISSIONS;

const MARKER: &str = "lockattr:\u{1f}server";

fn send(server: &Server, command: &[&str]) -> String {
    Redis::send(server.endpoint.address(), command).unwrap()
}

/// Whether the server runs a script within a few check intervals.
async fn is_polled(server: &Server) -> bool {
    send(server, &["CONFIG", "RESETSTAT"]);
    sleep(Duration::from_millis(3500)).await;
    send(server, &["INFO", "commandstats"]).contains("cmdstat_eval")
}

#[tokio::test]
async fn only_a_process_that_holds_a_lock_polls() {
    let server = Server::start(Redis::settled()).unwrap();
    let locker = connect(&server.url()).await;
    let guard = locker.lock("job").once_per(Duration::from_secs(86_400)).acquire().await.unwrap();
    assert!(is_polled(&server).await);
    guard.release().await.unwrap();
    sleep(Duration::from_secs(1)).await;
    assert!(!is_polled(&server).await);
}

#[tokio::test]
async fn operators_and_direct_calls_neither_wait_nor_meet_the_marker() {
    let server = Server::start(Redis::default()).unwrap();
    let url = with_parameter(&server.url(), "lockattr_grace=3000");
    assert_grace(&server.url()).await;

    let (store, locker) = (RedisStore::connect(&url).await.unwrap(), connect(&url).await);
    let token = must_acquire(&store, &lease("lockattr:direct")).await;
    let listed = locker.list("", None, 10).await.unwrap();
    assert_eq!(listed.iter().map(|record| &*record.key).collect::<Vec<_>>(), ["direct"]);
    locker.force_release("direct", token).await.unwrap();
    assert_eq!(store.collect(Duration::ZERO, 10).await.unwrap(), 1);
    assert_eq!(send(&server, &["EXISTS", MARKER]), ":1\r\n");
}

#[tokio::test]
async fn one_long_grace_period_does_not_block_other_processes() {
    let server = Server::start(Redis::default()).unwrap();
    assert_grace(&server.url()).await;
    connect(&server.url()).await.lock("k").run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn the_grace_period_of_a_local_server_counts_from_its_start() {
    let server = Server::start(Redis::default()).unwrap();
    let number = |text: &str| text.lines().next().unwrap().parse::<u64>().unwrap();
    let info = |field| number(send(&server, &["INFO", "server"]).split_once(field).unwrap().1);
    wait_until(async || info("uptime_in_seconds:") >= 5).await;

    let before = info("server_time_usec:");
    connect(&server.url()).await.lock("k").run(async |_| ()).await.unwrap();
    let since = number(send(&server, &["HGET", MARKER, "since"]).split_once('\n').unwrap().1);
    assert!(since < before, "{since} {before}");
}

#[tokio::test]
async fn a_dropped_connection_starts_no_grace_period_and_costs_no_lock() {
    let server = Server::start(Redis::settled()).unwrap();
    let holders = Holders::of_each_kind(&connect(&server.url()).await).await;
    send(&server, &["CLIENT", "KILL", "SKIPME", "yes", "USER", "default"]);
    assert_no_grace(&server.url()).await;
    sleep(Duration::from_secs(2)).await;
    holders.assert_kept_against(&connect(&server.url()).await).await;
}

#[tokio::test]
async fn a_full_server_that_lost_only_its_marker_costs_no_lock() {
    let server = Server::start(Redis::settled()).unwrap();
    let holders = Holders::exclusive(&connect(&server.url()).await).await;
    send(&server, &["CONFIG", "SET", "maxmemory", "1"]);
    send(&server, &["DEL", MARKER]);
    wait_until(async || send(&server, &["EXISTS", MARKER]) == ":1\r\n").await;
    send(&server, &["CONFIG", "SET", "maxmemory", "0"]);
    holders.assert_kept_against(&connect(&server.url()).await).await;
}

#[tokio::test]
async fn a_promotion_starts_a_grace_period_unless_replicas_acknowledge_grants() {
    let primary = Server::start(Redis::settled()).unwrap();
    let replica = Server::start(Redis::replica_of(primary.endpoint.port)).unwrap();
    assert_no_grace(&primary.url()).await;
    wait_until(async || send(&replica, &["EXISTS", MARKER]) == ":1\r\n").await;
    send(&replica, &["REPLICAOF", "NO", "ONE"]);
    let _next = Server::start(Redis::replica_of(replica.endpoint.port)).unwrap();
    assert_no_grace(&with_parameter(&replica.url(), "replicas=1")).await;
    assert_grace(&replica.url()).await;
}

#[tokio::test]
async fn a_denial_turns_the_protection_off_and_the_audit_says_so() {
    let unprotected = async |rules: &[&str], reason: &str| {
        let program = Redis::with(&["--user", "app", "on", "nopass", "&lockattr:*"]).args(&MIN_PERMISSIONS);
        let server = Server::start(program.args(rules)).unwrap();
        let url = with_parameter(&server.url().replace("//", "//app:any@"), "lockattr_grace=3000");
        let store = RedisStore::connect(&url).await.unwrap();
        let _guard = Locker::new(store.clone()).lock("k").acquire().await.unwrap();
        let text = audit_text(&store).await;
        assert!(text.contains("no grace period") && text.contains(reason), "{text}");
        assert_eq!(store.audit().await.unwrap().level, Level::None);
        assert!(!is_polled(&server).await);
    };
    unprotected(&["~lockattr:k*"], "marker").await;
}

#[tokio::test]
async fn a_stock_server_passes_the_audit_only_with_the_grace_period() {
    let server = Server::start(Redis::default()).unwrap();
    let audit = RedisStore::connect(&with_grace(&server.url())).await.unwrap().audit().await.unwrap();
    let advice = audit.findings.iter().find(|finding| finding.is_for_setup).unwrap();
    assert!(audit.level == Level::P2 && advice.text.contains("tickets, pauses"), "{audit:?}");

    let text = audit_text(&RedisStore::connect(&server.url()).await.unwrap()).await;
    assert!(text.contains("level: None") && text.contains("`lockattr_grace` is 0"), "{text}");
}

#[tokio::test]
async fn a_user_without_info_leaves_the_marker_of_one_with_it() {
    let user = ["--user", "app", "on", "nopass", "~*", "&*", "+@all", "-@dangerous"];
    let server = Server::start(Redis::settled().args(&user)).unwrap();
    assert_no_grace(&server.url()).await;
    let marker = send(&server, &["HGETALL", MARKER]);
    assert_no_grace(&server.url().replace("//", "//app:any@")).await;
    assert_eq!(send(&server, &["HGETALL", MARKER]), marker);
}

#[tokio::test]
async fn require_checks_the_marker_under_the_lockers_own_prefix() {
    let user = ["--user", "app", "on", "nopass", "&lockattr:*", "~wide:*", "~narrow:order:*"];
    let server = Server::start(Redis::with(&user).args(&MIN_PERMISSIONS)).unwrap();
    let url = with_grace(&server.url()).replace("//", "//app:any@");
    let connected = connect(&url).await;
    assert!(connected.findings().iter().all(|finding| finding.level == Level::P2));

    let require = async |locker: &Locker, prefix| locker.clone().prefix(prefix)?.require(Level::P2).await;
    for locker in [&connected, &Locker::connect_lazy(&url).unwrap()] {
        let error = require(locker, "narrow:").await.unwrap_err().to_string();
        assert!(error.contains("`~narrow:?server*`"), "{error}");
        require(locker, "wide:").await.unwrap();
    }
    assert_eq!(send(&server, &["DBSIZE"]), ":0\r\n");

    let narrow = connected.clone().prefix("narrow:").unwrap();
    let lock = async || narrow.lock("order:1").acquire().await.unwrap().release().await.unwrap();
    lock().await;
    send(&server, &["ACL", "SETUSER", "app", "~narrow:?server*"]);
    require(&connected, "narrow:").await.unwrap();
    lock().await;
    assert_eq!(send(&server, &["EXISTS", "narrow:\u{1f}server"]), ":1\r\n");
}
