//! The store works with every suitable Redis server and user, and explains why it rejects the others.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use lockattr::lease::Mode;
use lockattr::store::custom::{Acquired, Lease, Moment, Owner, Renewed, Store, Waiting, Wake};
use lockattr::store::{Level, RedisOptions, RedisStore};
use lockattr::{Locker, Wait};
use lockattr_runtime::store::StoreExt as _;
use tokio::task::JoinSet;

use super::server::{Server, lease};
use crate::stores::common::{self, TTL, call_every_method, error_cause, must_acquire, wait_for_wake};
use crate::support::WarningCounter;

/// The ACL permissions that the store's documentation lists.
pub(crate) const MIN_PERMISSIONS: [&str; 17] = [
    "+ping", "+hello", "+select", "+info", "+eval", "+evalsha", "+time", "+hmget", "+hgetall", "+hset",
    "+hdel", "+persist", "+pexpire", "+scan", "+publish", "+subscribe", "+pubsub|numsub",
];

async fn permanent_error(url: &str) -> String {
    common::permanent_error(RedisStore::connect(url).await)
}

async fn retryable_error(url: &str) -> String {
    common::retryable_error(RedisStore::connect(url).await)
}

/// Creates a user who has only these permissions.
fn create_user(server: &Server, name: &str, permissions: &[&str]) {
    let mut command = vec!["ACL", "SETUSER", name, "reset", "on", ">hunter2", "~lockattr:*", "resetchannels"];
    command.push("&lockattr:*");
    command.extend(permissions);
    server.execute(&command);
}

#[tokio::test]
async fn the_documented_permissions_suffice() {
    let server = Server::start(&["--databases", "4"]);
    create_user(&server, "ann", &MIN_PERMISSIONS);
    // This key belongs to another application in the same database.
    server.execute(&["HSET", "session:7", "user", "bob"]);
    let manual = include_str!("../../../../docs/reference/stores/redis.md");
    assert!(manual.contains(&MIN_PERMISSIONS.join(" ")), "it names other rights");
    let store = RedisStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    call_every_method(&store).await.unwrap();
    RedisStore::connect(&format!("{}&db=2", server.url_as("ann", "hunter2"))).await.unwrap();
    assert_eq!(server.query::<String>(&["HGET", "session:7", "user"]), "bob");
    for permission in ["KEYS *", "GET x", "FLUSHALL", "CONFIG GET *"] {
        let mut ann = redis::Client::open(server.url_as("ann", "hunter2")).unwrap().get_connection().unwrap();
        let words: Vec<_> = permission.split(' ').collect();
        assert!(
            redis::cmd(words[0]).arg(&words[1..]).exec(&mut ann).is_err(),
            "the user may run {permission}"
        );
    }
}

#[tokio::test]
async fn a_missing_permission_is_named_in_the_error() {
    // The store needs `PERSIST` only on a server that can evict keys.
    let server = Server::start(&["--maxmemory-policy", "volatile-lru"]);
    // These permissions are optional, as other tests show.
    let optional = ["+ping", "+hello", "+select", "+info", "+publish", "+subscribe", "+pubsub|numsub"];

    for missing in MIN_PERMISSIONS {
        if optional.contains(&missing) {
            continue;
        }

        let permissions: Vec<_> =
            MIN_PERMISSIONS.into_iter().filter(|permission| *permission != missing).collect();
        create_user(&server, "ann", &permissions);
        server.execute(&["SCRIPT", "FLUSH"]);
        for key in ["lockattr:a", "lockattr:b"] {
            server.execute(&["DEL", key]);
        }

        let name = &missing[1..];
        let message = match RedisStore::connect(&server.url_as("ann", "hunter2")).await {
            Err(error) => error.to_string(),
            Ok(store) => {
                let error = call_every_method(&store).await.expect_err(name);
                let comes_last = ["persist", "pexpire"].contains(&name);
                assert_eq!(error.is_unknown(), comes_last, "{name}: {}", error_cause(&error));
                assert!(error.is_lasting(), "{name}: {error:?}");
                error_cause(&error)
            }
        };

        assert!(
            message.contains(&format!("{name}`")) || message.contains(&format!("'{name}'")),
            "{name}: {message}"
        );
        assert!(message.contains("+evalsha"), "{message}");
    }
}

/// Such users may not run `INFO`.
#[tokio::test]
async fn a_user_without_dangerous_commands_can_lock() {
    let server = Server::start(&[]);
    create_user(&server, "ann", &["+@all", "-@dangerous"]);
    let store = RedisStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    call_every_method(&store).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert!(audit.level == Level::None && audit.findings[0].text.contains("+info"), "{audit:?}");
    let port = Server::start_with_port(&[]).port().to_string();
    server.execute(&["REPLICAOF", "127.0.0.1", &port]);
    assert!(retryable_error(&server.url_as("ann", "hunter2")).await.contains("replica"));
}

#[tokio::test]
async fn a_missing_key_permission_is_reported() {
    let server = Server::start(&[]);
    create_user(&server, "ann", &MIN_PERMISSIONS);
    let store = RedisStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    let error = store.acquire_one(&Lease::new("elsewhere:job", Owner::random(), TTL)).await.unwrap_err();
    assert!(!error.is_unknown() && error.is_lasting() && error_cause(&error).contains("key"), "{error:?}");
    assert!(!error_cause(&error).contains("elsewhere"));
}

#[tokio::test]
async fn waiters_poll_without_pubsub_permissions() {
    let server = Server::start(&[]);
    let permissions: Vec<_> = MIN_PERMISSIONS
        .into_iter()
        .filter(|permission| !["+publish", "+subscribe"].contains(permission))
        .collect();
    create_user(&server, "ann", &permissions);
    let store = RedisStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    call_every_method(&store).await.unwrap();
    common::assert_waiter_polls(&Locker::new(store.clone()), store).await;
}

/// Spawns tasks that contend for one lock continuously, until they are dropped.
fn keep_busy(locker: &Locker) -> JoinSet<()> {
    let work = async |locker: Locker| loop {
        let guard = locker.lock("job").wait(Wait::Forever).acquire().await.unwrap();
        tokio::time::sleep(Duration::from_millis(1)).await;
        guard.release().await.unwrap();
    };
    (0..8).map(|_| work(locker.clone())).collect()
}

/// Acquires the same lock occasionally, for long enough that a busy locker could assume that nobody else waits.
async fn assert_not_starved(locker: &Locker) {
    let started = Instant::now();
    while started.elapsed() < Duration::from_secs(4) {
        let guard = locker.lock("job").wait(Duration::from_secs(8)).acquire().await.expect("its turn comes");
        guard.release().await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// A locker that may not subscribe does not join the store's queue. It gets no notifications, but must not conclude
/// that nobody else waits.
#[tokio::test]
async fn lockers_with_and_without_subscribe_permission_do_not_starve_each_other() {
    let server = Server::start(&[]);
    let permissions: Vec<_> =
        MIN_PERMISSIONS.into_iter().filter(|permission| *permission != "+subscribe").collect();
    create_user(&server, "ann", &permissions);
    for ann_is_busy in [true, false] {
        let ann = Locker::connect(&server.url_as("ann", "hunter2")).await.unwrap();
        let bob = Locker::connect(&server.url()).await.unwrap();
        let (busy, other) = if ann_is_busy { (ann, bob) } else { (bob, ann) };
        let _working = keep_busy(&busy);
        assert_not_starved(&other).await;
    }
}

#[tokio::test]
async fn a_release_by_another_store_is_notified_if_a_caller_waits() {
    let server = Server::start(&[]);
    let (here, there) = (server.store().await, server.store().await);
    let mut watch = here.watch().unwrap();
    let mut next = async || tokio::time::timeout(TTL, watch.next()).await.expect("a hint");
    assert_eq!(next().await, Some(Wake::Missed), "keys may have been freed before it listened");
    for round in 0..2 {
        let (job, nobody_waits) = (lease("job"), lease("other"));
        for lease in [&nobody_waits, &job] {
            there.acquire_one(lease).await.unwrap();
        }
        let waiting = Waiting::new(0, Moment::now(), TTL);
        assert!(matches!(here.join(&lease("job"), waiting).await, Ok(Acquired::Taken { .. })));
        there.release_one(&nobody_waits, None).await.unwrap();
        there.release_one(&job, None).await.unwrap();
        assert_eq!(next().await, Some(Wake::Freed(job.key)), "{round}");
        // The store resubscribes by itself.
        server.execute(&["CLIENT", "KILL", "TYPE", "pubsub"]);
        server.execute(&["CLIENT", "KILL", "TYPE", "normal"]);
        assert_eq!(next().await, Some(Wake::Missed), "{round}");
        while there.inspect("lockattr:job").await.is_err() {}
    }
}

/// Joins the queue of a key, which must be held.
async fn join_held_key(store: &RedisStore, lease: &Lease) {
    let response = store.join(lease, Waiting::new(0, Moment::now(), TTL)).await;
    assert!(matches!(response, Ok(Acquired::Taken { .. })), "{response:?}");
}

/// Each message wakes every subscribed process.
#[tokio::test]
async fn the_last_holder_of_a_shared_key_notifies_others_only_if_they_wait() {
    let server = Server::start(&[]);
    let (here, there) = (server.store().await, server.store().await);
    let mut watch = here.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;

    let one = Mode::Permits(NonZeroU32::MIN);
    for (name, holder, waiter) in [
        ("writer", Mode::Shared, Mode::Exclusive),
        ("permit", one, one),
        ("reader", Mode::Exclusive, Mode::Shared),
    ] {
        let of = |name: &str, mode| {
            let mut lease = lease(name);
            lease.mode = mode;
            lease
        };

        let (nobody_waits, held) = (of("other", Mode::Shared), of(name, holder));
        for lease in [&nobody_waits, &held] {
            must_acquire(&there, lease).await;
        }
        join_held_key(&here, &of(name, waiter)).await;

        there.release_one(&nobody_waits, None).await.unwrap();
        there.release_one(&held, None).await.unwrap();
        let wake = tokio::time::timeout(TTL, watch.next()).await.expect("it is woken at once");
        assert_eq!(wake, Some(Wake::Freed(held.key)), "{name}");
    }
}

/// The release came after the waiter's failed attempt, and before the record showed that somebody waits.
#[tokio::test]
async fn a_waiter_is_notified_of_a_release_that_it_just_missed() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let mut watch = store.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    // Nobody holds the key, but its window still blocks the waiter.
    let daily = |name: &str| {
        let mut lease = lease(name);
        lease.once_per = Some(Duration::from_secs(86_400));
        lease
    };
    for name in ["first", "second"] {
        let job = daily(name);
        must_acquire(&store, &job).await;
        store.release_one(&job, None).await.unwrap();
        // The waiter is notified only once, or it would retry in a busy loop.
        for _ in 0..3 {
            join_held_key(&store, &daily(name)).await;
        }
        let wake = tokio::time::timeout(TTL, watch.next()).await.expect("it is told");
        assert_eq!(wake, Some(Wake::Freed(job.key)));
    }
}

#[tokio::test]
async fn a_wrong_password_is_reported_and_never_shown() {
    let server = Server::start(&[]);
    create_user(&server, "ann", &MIN_PERMISSIONS);
    server.execute(&["ACL", "SETUSER", "default", "resetpass", ">other", "on"]);
    for (name, password) in [("ann", "hunter22"), ("nobody", "hunter2")] {
        let text = permanent_error(&server.url_as(name, password)).await;
        assert!(text.contains("password"), "{text}");
    }
    let text = permanent_error(&server.url()).await;
    assert!(text.contains("password"), "{text}");
    let store = RedisStore::connect(&server.url_as("ann", "hunter2")).await.unwrap();
    let shown = format!("{store:?} {:?}", Locker::new(store.clone()));
    assert!(!shown.contains("hunter2"), "{shown}");
}

#[tokio::test]
async fn databases_are_separate_and_a_missing_one_is_reported() {
    let server = Server::start(&["--databases", "4"]);
    let url = server.url();
    let store = async |number: u32| RedisStore::connect(&format!("{url}&db={number}")).await.unwrap();
    let (one, other) = (store(1).await, store(2).await);
    let job = lease("job");
    one.acquire_one(&job).await.unwrap();
    assert_eq!(other.inspect(&job.key).await.unwrap(), None);
    assert!(matches!(other.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })));
    let text = permanent_error(&format!("{url}&db=4")).await;
    assert!(text.contains("cannot select the database"), "{text}");
}

#[tokio::test]
async fn equivalent_database_urls_share_locks_and_ambiguous_ones_are_rejected() {
    let server = Server::start_with_port(&[]);
    let url = format!("redis://127.0.0.1:{}", server.port());
    let one = Locker::connect(&format!("{url}?db=0")).await.unwrap();
    let other = Locker::connect(&format!("{url}/0")).await.unwrap();
    let guard = one.lock("job").acquire().await.unwrap();
    assert!(other.lock("job").acquire_if_free().await.unwrap().is_none());
    guard.release().await.unwrap();
    for other in [format!("{url}?db=1"), format!("quorum:{url}/1 {url}/2 {url}?db=3")] {
        let error = Locker::connect(&other).await.unwrap_err();
        assert!(matches!(error, lockattr::LockError::Setup { .. }), "{error}");
        assert!(error.to_string().contains("stop all processes"), "{error}");
    }
}

#[tokio::test]
async fn a_tcp_address_and_a_unix_socket_reach_the_same_locks() {
    let server = Server::start_with_port(&[]);
    let port = server.port();
    let locker = Locker::connect(&format!("redis://127.0.0.1:{port}/0")).await.unwrap();
    let guard = locker.lock("job").acquire().await.unwrap();
    let elsewhere = Locker::connect(&server.url()).await.unwrap();
    assert!(elsewhere.lock("job").acquire_if_free().await.unwrap().is_none());
    guard.release().await.unwrap();
}

#[tokio::test]
async fn connecting_to_a_replica_fails() {
    let primary = Server::start_with_port(&[]);
    let port = primary.port().to_string();
    // If a replica accepted locks, nobody else would see them.
    let replica = Server::start(&["--replicaof", "127.0.0.1", &port, "--replica-read-only", "no"]);
    let text = retryable_error(&replica.url()).await;
    assert!(text.contains("replica of 127.0.0.1"), "{text}");
    primary.store().await;
}

#[tokio::test]
async fn requests_fail_while_the_primary_is_demoted_to_a_replica() {
    let server = Server::start(&[]);
    let store = server.store().await;
    let job = lease("job");
    store.acquire_one(&job).await.unwrap();
    server.execute(&["REPLICAOF", "127.0.0.1", "1"]);
    for _ in 0..3 {
        let error = store.renew(&job).await.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("replica"), "{}", error_cause(&error));
    }
    server.execute(&["REPLICAOF", "NO", "ONE"]);
    assert!(matches!(common::eventually(async || store.renew(&job).await).await, Renewed::Renewed { .. }));
}

#[tokio::test]
async fn connecting_to_a_sentinel_as_a_plain_server_fails() {
    let directory = tempfile::TempDir::new().unwrap();
    let file = directory.path().join("sentinel.conf");
    std::fs::write(&file, "").unwrap();
    let sentinel = Server::start(&[file.to_str().unwrap(), "--sentinel"]);
    let text = permanent_error(&sentinel.url()).await;
    assert!(text.contains("Sentinel"), "{text}");
}

#[tokio::test]
async fn a_server_that_evicts_held_locks_requires_allow_eviction() {
    let server = Server::start(&["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"]);
    let text = permanent_error(&server.url()).await;
    assert!(text.contains("allkeys-lru") && text.contains("allow_eviction"), "{text}");
    let store = RedisStore::new(&server.client());
    assert!(error_cause(&store.acquire_one(&lease("job")).await.unwrap_err()).contains("allkeys-lru"));

    let store = RedisOptions::new().allow_eviction(true).connect(&server.url()).await.unwrap();
    store.acquire_one(&lease("job")).await.unwrap();
    let audit = store.audit().await.unwrap();
    assert_eq!(audit.level, Level::None);
    assert!(audit.findings.iter().any(|finding| finding.text.contains("allkeys-lru")), "{audit:?}");
    let warnings = WarningCounter::default();
    let _listening = tracing::subscriber::set_default(warnings.clone());
    Locker::connect(&format!("{}&allow_eviction=true", server.url())).await.unwrap();
    assert!(warnings.count() > 0);
}

#[tokio::test]
async fn the_audit_reports_how_durable_a_server_is() {
    let durable = Server::start_with_port(&["--appendonly", "yes"]);
    let store = durable.store().await;
    assert_eq!(store.audit().await.unwrap().level, Level::P2);
    Locker::new(store.clone()).require(Level::P2).await.unwrap();

    let port = durable.port().to_string();
    let _replica = Server::start(&["--replicaof", "127.0.0.1", &port]);
    let mut audit = store.audit().await.unwrap();
    for _ in 0..200 {
        if audit.level == Level::None {
            break;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        audit = store.audit().await.unwrap();
    }
    assert!(audit.findings.iter().any(|finding| finding.text.contains("`replicas=1`")), "{audit:?}");

    let forgetful = Server::start(&[]);
    let error = Locker::new(forgetful.store().await).require(Level::P1).await.unwrap_err();
    assert!(error.to_string().contains("append-only file is off"), "{error}");
}
