//! The etcd store: the conformance suite, liveness markers, clusters, users and TLS.

use std::io::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use lockattr::etcd_client::{
    AlarmAction, AlarmOptions, AlarmType, Client, CompactionOptions, ConnectOptions, Permission,
    PermissionType,
};
use lockattr::lease::RecordState;
use lockattr::store::custom::{Acquired, Lease, Owner, Released, Renewed, Store};
use lockattr::store::{EtcdOptions, EtcdStore, Level};
use lockattr_runtime::store::StoreExt as _;
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::OnceCell;

use super::common::{self, permanent_error};
use super::marker_stores;
use crate::servers::{Program, Server, etcd::Etcd, free_port};

const TTL: Duration = Duration::from_secs(2);

/// Opens a store for the conformance suite, in its own directory on the shared server. Its user has only the
/// permissions that the guide lists.
async fn storage(name: String) -> EtcdStore {
    static USERS: OnceCell<()> = OnceCell::const_new();
    // Passwords are checked at each login, and by default that takes a tenth of a second.
    let program =
        || -> Box<dyn Program> { Box::new(Etcd::standalone().unwrap().args(&["--bcrypt-cost", "4"])) };
    let address = Server::shared("etcd", program).unwrap().address();
    let open = async || {
        let url = format!("etcd://ann:hunter2%3A%40@{address}");
        EtcdOptions::new().directory(format!("lockattr/{name}")).connect(&url).await
    };
    USERS
        .get_or_init(async || {
            let _creating = crate::servers::shared::lock("etcd-users").unwrap();
            // Another test process may have enabled authentication already.
            if EtcdStore::connect(&format!("etcd://{address}")).await.is_ok() {
                enable_auth(address).await;
            }
        })
        .await;
    open().await.unwrap()
}

lockattr::conformance! {
    name: suite,
    open: storage,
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
        waitlist: yes,
        recent_runs: yes,
    }
}

fn lease(key: &str) -> Lease {
    Lease::new(key, Owner::random(), TTL)
}

async fn store(url: &str) -> EtcdStore {
    EtcdStore::connect(url).await.unwrap()
}

#[tokio::test]
async fn a_dead_holders_key_is_free_for_a_process_that_has_never_seen_it() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let held_for = marker_stores::a_dead_holders_key_is_free(async || store(&server.url()).await, TTL).await;
    assert!(held_for < TTL * 3, "{held_for:?}");
}

#[tokio::test]
async fn grants_outlive_a_crash_of_the_server() {
    let mut server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let store = store(&server.url()).await;
    common::grants_outlive_a_crash(&mut server, &store, &["refused", "closed", "reset", "broken"]).await;
}

/// `etcdctl make-mirror` copies keys without their leases.
#[tokio::test]
async fn a_mirrored_record_expires() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let mut client = Client::connect([server.endpoint.address().to_string()], None).await.unwrap();
    let mirror = async || drop(client.put("lockattr/mark/job\0", "", None).await.unwrap());
    super::restored::expires_for_new_processes(async || store(&server.url()).await, mirror).await;
}

#[tokio::test]
async fn a_holder_whose_marker_is_removed_loses_the_key() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let (store, held) = (store(&server.url()).await, lease("job"));
    store.acquire_one(&held).await.unwrap();
    let mut client = Client::connect([server.endpoint.address().to_string()], None).await.unwrap();
    for lease in client.lease_client().leases().await.unwrap().leases() {
        client.lease_client().revoke(lease.id()).await.unwrap();
    }
    assert_eq!(store.inspect("job").await.unwrap().unwrap().state, RecordState::Free);
    assert_eq!(store.renew(&held).await.unwrap(), Renewed::Lost);
    // A release leaves only the record, and no etcd lease.
    let next = Lease::new("job", Owner::random(), TTL * 30);
    assert!(matches!(store.acquire_one(&next).await.unwrap(), Acquired::Granted { .. }));
    store.release_one(&next, None).await.unwrap();
    let started = Instant::now();
    while !client.lease_client().leases().await.unwrap().leases().is_empty() {
        assert!(started.elapsed() < next.ttl / 2, "a lease stays behind");
    }
    assert_eq!(client.get("lockattr/record/job", None).await.unwrap().kvs().len(), 1);
}

#[tokio::test]
async fn a_full_database_is_reported_with_the_setting_that_prevents_it() {
    let server =
        Server::start(Etcd::standalone().unwrap().args(&["--quota-backend-bytes", "2000000"])).unwrap();
    let (store, held) = (store(&server.url()).await, lease("job"));
    common::must_acquire(&store, &held).await;
    let mut client = Client::connect([server.endpoint.address().to_string()], None).await.unwrap();
    while client.put("old", vec![0; 500_000], None).await.is_ok() {}
    for error in [
        store.acquire_one(&lease("other")).await.unwrap_err(),
        store.release_one(&held, None).await.unwrap_err(),
    ] {
        assert!(common::error_cause(&error).contains("`--auto-compaction-retention=1`"), "{error:?}");
    }
    // The remedy that the error suggests works.
    let deleted = client.delete("old", None).await.unwrap().take_header().unwrap();
    let at_once = CompactionOptions::new().with_physical();
    client.compact(deleted.revision(), Some(at_once)).await.unwrap();
    client.defragment().await.unwrap();
    let mut member = AlarmOptions::new();
    member.with_member(deleted.member_id());
    client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(member)).await.unwrap();
    common::must_acquire(&store, &lease("other")).await;
}

/// Adds the users `root` and `ann`, who may use the locks, and enables authentication.
pub(super) async fn enable_auth(address: SocketAddr) {
    let client = Client::connect([address.to_string()], None).await.unwrap();
    let mut auth = client.auth_client();
    for (user, role) in [("root", "root"), ("ann", "locks")] {
        auth.user_add(user, "hunter2:@", None).await.unwrap();
        auth.role_add(role).await.unwrap();
        auth.user_grant_role(user, role).await.unwrap();
    }
    let range = Permission::new(PermissionType::Readwrite, "lockattr/").with_prefix();
    auth.role_grant_permission("locks", range).await.unwrap();
    auth.auth_enable().await.unwrap();
}

/// A client that is logged in as `root`.
pub(super) async fn root_client(address: SocketAddr) -> Client {
    let root = ConnectOptions::new().with_user("root", "hunter2:@");
    Client::connect([address.to_string()], Some(root)).await.unwrap()
}

#[tokio::test]
async fn users_need_their_password_and_permission_for_the_directory() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let address = server.endpoint.address();
    enable_auth(address).await;
    let locks = store(&format!("etcd://ann:hunter2%3A%40@{address}")).await;
    common::call_every_method(&locks).await.unwrap();
    assert!(
        permanent_error(EtcdStore::connect(&format!("etcd://ann:hunter2@{address}")).await)
            .contains("authentication failed")
    );
    assert!(
        permanent_error(EtcdStore::connect(&format!("etcd://{address}")).await)
            .contains("user name is empty")
    );
    let elsewhere = EtcdStore::connect(&format!("etcd://ann:hunter2%3A%40@{address}/elsewhere")).await;
    assert!(permanent_error(elsewhere).contains("permission denied"));
    root_client(address).await.auth_client().user_revoke_role("ann", "locks").await.unwrap();
    let error = locks.acquire_one(&lease("job")).await.unwrap_err();
    assert!(error.is_lasting() && common::error_cause(&error).contains("permission denied"), "{error:?}");
}

/// Starts a proxy to `server` that delays each new connection.
async fn delaying_proxy(server: SocketAddr, by: Duration) -> SocketAddr {
    let forward = move |mut client: TcpStream, mut server: TcpStream| async move {
        tokio::time::sleep(by).await;
        copy_bidirectional(&mut client, &mut server).await
    };
    crate::servers::proxy::start(server, forward).await.unwrap()
}

#[tokio::test]
async fn connecting_succeeds_while_members_are_down_and_logins_are_slow() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let (address, [one, other]) = (server.endpoint.address(), [(); 2].map(|()| free_port().unwrap()));
    store(&format!("etcd://127.0.0.1:{one},127.0.0.1:{other},{address}")).await;
    enable_auth(address).await;
    let slow = delaying_proxy(address, Duration::from_secs(1)).await;
    store(&format!("etcd://ann:hunter2%3A%40@127.0.0.1:{one},{slow}")).await;
}

/// A change of users invalidates all JWT tokens, so the store must log in again.
#[tokio::test]
async fn leases_outlive_a_change_of_users() {
    let mut key = tempfile::NamedTempFile::new().unwrap();
    key.write_all(b"a secret of the server").unwrap();
    let tokens = format!("jwt,sign-method=HS256,priv-key={}", key.path().display());
    let server = Server::start(Etcd::standalone().unwrap().args(&["--auth-token", &tokens])).unwrap();
    let address = server.endpoint.address();
    enable_auth(address).await;
    let store = store(&format!("etcd://ann:hunter2%3A%40@{address}")).await;
    let held = lease("job");
    common::must_acquire(&store, &held).await;
    root_client(address).await.user_add("bob", "hunter2", None).await.unwrap();
    assert!(matches!(store.renew(&held).await.unwrap(), Renewed::Renewed { .. }));
    assert_eq!(store.release_one(&held, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn credentials_can_be_deployed_before_authentication_is_enabled() {
    let server = Server::start(Etcd::standalone().unwrap().args(&["--bcrypt-cost", "4"])).unwrap();
    let address = server.endpoint.address();
    let (store, held) = (store(&format!("etcd://ann:hunter2%3A%40@{address}")).await, common::lease("job"));
    common::must_acquire(&store, &held).await;
    enable_auth(address).await;
    assert!(matches!(store.renew(&held).await.unwrap(), Renewed::Renewed { .. }));
    assert_eq!(store.release_one(&held, None).await.unwrap(), Released::Released);
}

#[tokio::test]
async fn keys_start_with_a_slash_only_on_request() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let mut client = Client::connect([server.endpoint.address().to_string()], None).await.unwrap();
    for (path, directory) in [("/a", "a/"), ("//b", "b/"), ("/%2Fc", "c/"), ("/d?leading_slash=true", "/d/")]
    {
        let store = store(&(server.url() + path)).await;
        common::must_acquire(&store, &lease("job")).await;
        assert_eq!(client.get(format!("{directory}record/job"), None).await.unwrap().count(), 1, "{path}");
        assert_eq!(store.info().location, Some(format!("{} (directory {directory})", server.url())));
    }
}

#[tokio::test]
async fn the_audit_warns_about_a_single_member() {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let audit = store(&server.url()).await.audit().await.unwrap();
    assert!(
        audit.level >= Level::P1
            && audit.findings.iter().any(|finding| finding.text.contains("three members"))
    );
}

#[tokio::test]
async fn a_comment_in_the_path_is_refused() {
    let error = EtcdStore::connect("etcd://127.0.0.1:1/shop # production").await.unwrap_err();
    assert!(error.to_string().contains("`#` comment"), "{error}");
}

mod release_check {
    mod balancer;
    mod faults;
    mod proxy;
    mod tls;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_fail_over_under_load_admits_no_second_holder() {
        let members = Etcd::cluster(3).unwrap().into_iter().map(|member| Server::start(member).unwrap());
        let mut members: Vec<_> = members.collect();
        let hosts: Vec<_> = members.iter().map(|member| member.endpoint.address().to_string()).collect();
        let url = format!("etcd://{}", hosts.join(","));
        let move_leader = async |_: &[Server]| move_leader(&hosts).await;
        marker_stores::a_failover_admits_no_second_holder(&url, &mut members, TTL * 3, move_leader).await;
    }

    /// Makes another member the leader.
    async fn move_leader(hosts: &[String]) {
        for host in hosts {
            let Ok(client) = Client::connect([host], None).await else { continue };
            let Ok(status) = client.maintenance_client().status().await else { continue };
            let Ok(list) = client.cluster_client().member_list().await else { continue };
            let next = list
                .members()
                .iter()
                .map(lockattr::etcd_client::Member::id)
                .find(|id| *id != status.leader())
                .unwrap();
            // Only the leader itself can do it.
            client.maintenance_client().move_leader(next).await.ok();
        }
    }
}
