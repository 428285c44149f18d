//! The ZooKeeper store: the conformance suite, liveness markers and their sessions, ensembles, users and ACLs.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::lease::{Mode, RecordState};
use lockattr::store::custom::{Acquired, Cells as _, Lease, Owner, Released, Renewed, Store};
use lockattr::store::{Level, ZooKeeperOptions, ZooKeeperStore};
use lockattr::zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Permission};
use lockattr_runtime::store::StoreExt as _;

use super::common::{self, permanent_error};
use super::marker_stores;
use crate::children::ChildProcess;
use crate::servers::zookeeper::{ZooKeeper, describe};
use crate::servers::{Program, Server, number_after};

const TTL: Duration = Duration::from_secs(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// ZooKeeper's digest of the login `ann:hunter2:@`.
pub(super) const ANN_DIGEST: &str = "ann:RP1pMBkJ+wlBhdSGVgQeYmzE8SM=";
/// Set in the child process that holds a key until it is killed.
const HOLDER_ENV: &str = "LOCKATTR_TEST_HOLDER";

/// The server that is shared by all tests that do not disturb it.
fn shared_url() -> String {
    let place = Server::shared("zookeeper", || Box::new(ZooKeeper::standalone())).unwrap();
    ZooKeeper::standalone().url(place.address())
}

pub(super) async fn store_at(root: &str) -> ZooKeeperStore {
    ZooKeeperOptions::new().root(root).fair(true).connect(&shared_url()).await.unwrap()
}

lockattr::conformance! {
    name: suite,
    open: |root: String| async move { ZooKeeperOptions::new().root(&root).connect(&shared_url()).await.unwrap() },
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "several keys are taken one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters are told that the key is free",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: "it needs `fair=true`",
        recent_runs: yes,
    }
}

fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), TTL)
}

async fn store(url: &str) -> ZooKeeperStore {
    ZooKeeperStore::connect(url).await.unwrap()
}

/// The holder's process stays alive, and so does its session.
#[tokio::test]
async fn an_unreleased_key_expires_for_a_process_that_has_never_seen_it() {
    marker_stores::a_dead_holders_key_is_free(async || store_at("forgotten").await, TTL).await;
}

/// The holder is a child process that runs this same test.
#[tokio::test]
async fn a_killed_holders_key_is_free_for_a_process_that_has_never_seen_it() {
    let store = store_at("killed").await;
    if std::env::var_os(HOLDER_ENV).is_some() {
        let _guard = Locker::new(store).lock("job").expires(TTL).acquire().await.unwrap();
        return std::future::pending().await;
    }
    let test = "stores::zookeeper::a_killed_holders_key_is_free_for_a_process_that_has_never_seen_it";
    let holder = ChildProcess::start(test, HOLDER_ENV, "");
    let started = Instant::now();
    while store.inspect("job").await.unwrap().is_none() {
        assert!(started.elapsed() < STEP_TIMEOUT, "nobody holds the key");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // The child keeps renewing, so the key stays held.
    tokio::time::sleep(TTL * 2).await;
    assert!(matches!(
        store_at("killed").await.acquire_one(&lease("job")).await.unwrap(),
        Acquired::Taken { .. }
    ));
    drop(holder);
    let killed = Instant::now();
    while !matches!(
        store_at("killed").await.acquire_one(&lease("job")).await.unwrap(),
        Acquired::Granted { .. }
    ) {
        assert!(killed.elapsed() < STEP_TIMEOUT, "its session does not end");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn grants_outlive_a_crash_of_the_server() {
    let mut server = Server::start(ZooKeeper::standalone()).unwrap();
    let store = store(&server.url()).await;
    common::grants_outlive_a_crash(&mut server, &store, &["respond", "lost", "reset"]).await;
}

/// The restart resets the session's timeout, although the holder's process has abandoned the session meanwhile.
#[tokio::test]
async fn a_key_expires_on_time_across_a_server_restart() {
    let mut server = Server::start(ZooKeeper::standalone()).unwrap();
    let store = store(&server.url()).await;
    let (started, held) = (Instant::now(), Lease::new("job", Owner::random(), TTL * 4));
    store.acquire_one(&held).await.unwrap();
    tokio::time::sleep(TTL * 2).await;
    server.kill().unwrap();
    while started.elapsed() < TTL * 3 {
        assert!(store.release_one(&held, None).await.unwrap_err().is_retryable());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    server.restart().unwrap();
    let restarted = Instant::now();
    let other = ZooKeeperStore::connect(&server.url()).await.unwrap();
    loop {
        let waited = restarted.elapsed();
        if matches!(other.acquire_one(&lease("job")).await, Ok(Acquired::Granted { .. })) {
            break;
        }
        // The session outlasts a whole lease, so this is before the server would remove the marker.
        assert!(waited < held.ttl, "the marker stays");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Copy tools turn ephemeral nodes into persistent ones.
#[tokio::test]
async fn a_record_whose_marker_was_restored_as_persistent_expires() {
    let client = Client::connect(shared_url().trim_start_matches("zookeeper://")).await.unwrap();
    let copy = async || {
        let mut changes = client.new_multi_writer();
        changes.add_delete("/copied/mark/job", None).unwrap();
        changes
            .add_create("/copied/mark/job", b"", &CreateMode::Persistent.with_acls(Acls::anyone_all()))
            .unwrap();
        changes.commit().await.unwrap();
    };
    super::restored::expires_for_new_processes(async || store_at("copied").await, copy).await;
}

#[tokio::test]
async fn a_holder_whose_marker_is_removed_loses_the_key() {
    let (store, held) = (store_at("marks").await, lease("a/b"));
    store.acquire_one(&held).await.unwrap();
    let client = Client::connect(shared_url().trim_start_matches("zookeeper://")).await.unwrap();
    client.delete("/marks/mark/a%2Fb", None).await.unwrap();
    assert_eq!(store.inspect("a/b").await.unwrap().unwrap().state, RecordState::Free);
    assert_eq!(store.renew(&held).await.unwrap(), Renewed::Lost);
    // A release leaves only the record.
    let next = lease("a/b");
    assert!(matches!(store.acquire_one(&next).await.unwrap(), Acquired::Granted { .. }));
    assert_eq!(client.list_children("/marks/mark").await.unwrap(), ["a%2Fb"]);
    assert_eq!(store.release_one(&next, None).await.unwrap(), Released::Released);
    assert!(client.list_children("/marks/mark").await.unwrap().is_empty());
}

/// How many requests the server has received.
fn requests_received(server: &Server) -> usize {
    let response = describe(server.endpoint.address()).unwrap();
    number_after(&response, "Received: ").unwrap().try_into().unwrap()
}

#[tokio::test]
async fn abandoned_requests_are_not_sent() {
    let server = Server::start(ZooKeeper::standalone()).unwrap();
    // Reading a key takes four requests.
    marker_stores::abandoned_requests_are_not_sent(&server, &store(&server.url()).await, || {
        requests_received(&server) / 4
    })
    .await;
}

#[tokio::test]
async fn a_paged_scan_lists_the_directories_only_once() {
    const PAGE: usize = 10;
    let server = Server::start(ZooKeeper::standalone()).unwrap();
    let store = store(&server.url()).await;
    let mut keys: Vec<_> = (0..10 * PAGE).map(|number| format!("job:{number}")).collect();
    for key in &keys {
        common::must_acquire(&store, &lease(key)).await;
    }
    keys.sort_unstable();
    let (before, mut seen, mut after) = (requests_received(&server), Vec::new(), None::<String>);
    loop {
        let page = store.cells().scan("job:", after.as_deref(), PAGE).await.unwrap();
        let Some((last, _)) = page.last() else { break };
        after = Some(last.clone());
        seen.extend(page.into_iter().map(|(key, _)| key));
    }
    assert_eq!(seen, keys);
    // Two for each record, one for each directory, and some session heartbeats.
    let sent = requests_received(&server) - before;
    assert!(sent < 4 * keys.len(), "{sent}");
    // A new scan sees keys that were added since.
    common::must_acquire(&store, &lease("job:")).await;
    assert_eq!(store.cells().scan("job:", None, PAGE).await.unwrap()[0].0, "job:");
}

#[tokio::test]
async fn connecting_does_not_disturb_a_key_named_check() {
    let (first, held) = (store_at("opened").await, Lease::new("check", Owner::random(), common::TTL));
    common::must_acquire(&first, &held).await;
    let second = store_at("opened").await;
    assert!(matches!(second.acquire_one(&lease("check")).await.unwrap(), Acquired::Taken { .. }));
    assert_eq!(first.release_one(&held, None).await.unwrap(), Released::Released);
}

/// The recreated record reaches the same version number as the removed one.
#[tokio::test]
async fn a_recreated_record_is_not_mistaken_for_the_removed_one() {
    let (one, other) = (store_at("again").await, store_at("again").await);
    let first = lease("job");
    one.acquire_one(&first).await.unwrap();
    one.release_one(&first, None).await.unwrap();
    let started = Instant::now();
    while other.collect(Duration::ZERO, 10).await.unwrap() == 0 {
        assert!(started.elapsed() < STEP_TIMEOUT, "it is not removed");
    }
    // After as many writes as before, the key is held.
    let (second, third) = (lease("job"), lease("job"));
    other.acquire_one(&second).await.unwrap();
    assert!(matches!(one.acquire_one(&third).await.unwrap(), Acquired::Taken { .. }));
    other.release_one(&second, None).await.unwrap();
    let fourth = lease("job");
    other.acquire_one(&fourth).await.unwrap();
    assert!(matches!(one.acquire_one(&lease("job")).await.unwrap(), Acquired::Taken { .. }));
    assert!(matches!(other.renew(&fourth).await.unwrap(), Renewed::Renewed { .. }));
}

/// A minimum hold may outlast any session, and the lease of a dead holder in the same group.
#[tokio::test]
async fn a_long_minimum_hold_outlives_its_process_and_ends() {
    let server = Server::start(ZooKeeper::standalone().setting("maxSessionTimeout=5000")).unwrap();
    let keep = Duration::from_secs(7);
    let (started, held) = (Instant::now(), lease("job"));
    let permit = || {
        let mut lease = lease("shared");
        lease.mode = Mode::Permits(NonZeroU32::MAX);
        lease
    };
    let (left, dead) = (permit(), permit());

    {
        let store = store(&server.url()).await;
        assert!(keep > store.info().ttl_range.max);
        for lease in [&held, &left, &dead] {
            assert!(matches!(store.acquire_one(lease).await.unwrap(), Acquired::Granted { .. }));
        }
        for lease in [&held, &left] {
            assert_eq!(store.release_one(lease, Some(keep)).await.unwrap(), Released::Released);
        }
    }

    for key in ["job", "shared"] {
        while !matches!(
            store(&server.url()).await.acquire_one(&lease(key)).await.unwrap(),
            Acquired::Granted { .. }
        ) {
            assert!(started.elapsed() < STEP_TIMEOUT, "{key}: it does not end");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(started.elapsed() >= keep, "{key}: {:?}", started.elapsed());
    }
}

#[tokio::test]
async fn users_need_create_permission_on_the_root_and_own_their_nodes() {
    let url = shared_url();
    let address = url.trim_start_matches("zookeeper://");
    let admin = Client::connect(address).await.unwrap();
    let acls = [Acl::new(Permission::CREATE, AuthId::new("digest", ANN_DIGEST))];
    admin.create("/team", b"", &CreateMode::Persistent.with_acls(Acls::new(&acls))).await.unwrap();
    let locks = store(&format!("zookeeper://ann:hunter2%3A%40@{address}/team")).await;
    common::call_every_method(&locks).await.unwrap();
    for user in ["ann:hunter2@", "bob:hunter2%3A%40@", ""] {
        let error =
            permanent_error(ZooKeeperStore::connect(&format!("zookeeper://{user}{address}/team")).await);
        assert!(error.contains("denied permission"), "{error}");
    }
}

#[tokio::test]
async fn a_single_server_is_an_audit_finding_and_a_hang_is_a_store_failure() {
    let server = Server::start(ZooKeeper::standalone()).unwrap();
    let store = store(&server.url()).await;
    let audit = store.audit().await.unwrap();
    assert!(audit.level == Level::P2 && audit.findings[0].text.contains("three members"), "{audit:?}");
    common::a_server_that_hangs_is_a_store_failure_within_the_wait(&server, store).await;
}

#[tokio::test]
async fn a_comment_in_the_path_is_refused() {
    let error = ZooKeeperStore::connect("zookeeper://127.0.0.1:1/shop # production").await.unwrap_err();
    assert!(error.to_string().contains("`#` comment"), "{error}");
}

mod release_check {
    mod access;
    mod fair;
    mod sessions;

    use super::*;

    /// One member after the other is killed, or paused until another becomes the leader.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_fail_over_under_load_admits_no_second_holder() {
        let members =
            ZooKeeper::ensemble(3).unwrap().into_iter().map(|member| Server::start(member).unwrap());
        let mut members: Vec<_> = members.collect();
        let hosts: Vec<_> = members.iter().map(|member| member.endpoint.address().to_string()).collect();
        let url = format!("zookeeper://{}", hosts.join(","));
        marker_stores::a_failover_admits_no_second_holder(&url, &mut members, TTL * 5, replace_leader).await;
    }

    fn is_leader(member: &Server) -> bool {
        describe(member.endpoint.address()).is_ok_and(|response| response.contains("Mode: leader"))
    }

    /// Pauses the leader until another is elected.
    async fn replace_leader(members: &[Server]) {
        let started = Instant::now();
        let first = loop {
            if let Some(first) = members.iter().position(is_leader) {
                break first;
            }
            assert!(started.elapsed() < STEP_TIMEOUT, "nobody leads");
        };
        members[first].pause().unwrap();
        let others: Vec<_> = members.iter().enumerate().filter(|(member, _)| *member != first).collect();
        while !others.iter().any(|(_, member)| is_leader(member)) {
            assert!(started.elapsed() < STEP_TIMEOUT, "nobody else leads");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        members[first].resume().unwrap();
    }
}
