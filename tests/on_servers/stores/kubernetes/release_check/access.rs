//! URLs, credentials and permissions.

use std::fs;
use std::time::Duration;

use lockattr::store::KubernetesStore;
use lockattr::store::custom::{Lease, ListRequest, Owner, Renewed, Store};
use lockattr::{LockError, Locker};

use super::server;
use crate::servers::kubernetes::{kubectl, url};
use crate::servers::{Endpoint, free_port};
use crate::stores::certificate::certificate;
use crate::stores::common::{eventually, must_acquire, permanent_error, retryable_error};

fn kubectl_as_admin(arguments: &str) -> String {
    kubectl(&server(), &format!("-n locks {arguments}"), "").unwrap()
}

/// Creates a service account with `role`, and returns a signed token.
fn create_service_account(name: &str, role: &str) -> String {
    kubectl_as_admin(&format!("create serviceaccount {name}"));
    kubectl_as_admin(&format!("create rolebinding {name} --role {role} --serviceaccount locks:{name}"));
    kubectl_as_admin(&format!("create token {name}"))
}

async fn connect(user: &str) -> Result<KubernetesStore, LockError> {
    KubernetesStore::connect(&url(&server(), "locks/access", user)).await
}

#[tokio::test]
async fn a_lease_survives_the_rotation_of_its_token() {
    let (file, old) = (server().directory.join("token"), create_service_account("old", "lockattr"));
    fs::write(&file, &old).unwrap();
    let store = connect("tokenFile: token").await.unwrap();
    let stale = connect(&format!("token: {old}")).await.unwrap();
    eventually(async || store.inspect("rotation").await).await;
    let lease = Lease::new("rotation", Owner::random(), Duration::from_secs(600));
    must_acquire(&store, &lease).await;

    fs::write(&file, create_service_account("new", "lockattr")).unwrap();
    kubectl_as_admin("delete serviceaccount old");
    // The server caches a token's validity for ten seconds.
    while stale.inspect("rotation").await.is_ok() {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(matches!(store.renew(&lease).await.unwrap(), Renewed::Renewed { .. }));
}

#[tokio::test]
async fn get_create_and_patch_permissions_suffice_to_lock_and_wait() {
    kubectl_as_admin("create role least --resource leases --verb get,create,patch");
    let store = connect(&format!("token: {}", create_service_account("least", "least"))).await.unwrap();
    eventually(async || store.inspect("least").await).await;
    assert!(store.list(ListRequest::new("", None, 1)).await.is_err());
    let crashed = must_acquire(&store, &Lease::new("least", Owner::random(), Duration::from_secs(2))).await;
    let guard = Locker::new(store).lock("least").wait(Duration::from_secs(30)).acquire().await.unwrap();
    assert!(guard.token() > crashed);
    guard.release().await.unwrap();
}

#[tokio::test]
async fn a_missing_role_or_namespace_fails_without_waiting() {
    for (namespace, user, expected) in
        [("locks", "token: guest", "Role"), ("typo", "token: admin", "\"typo\" not found")]
    {
        let locker = Locker::new(KubernetesStore::connect(&url(&server(), namespace, user)).await.unwrap());
        let text = permanent_error(locker.lock("k").wait(lockattr::Wait::Forever).acquire().await);
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn bad_credentials_are_explained_but_not_shown() {
    fs::write(server().directory.join("line"), "hunter2\n").unwrap();
    for (user, expected) in [
        ("token: hunter2", "401"),
        ("tokenFile: absent", "token file"),
        ("token: \"hunter2\\n\"", "401"),
        ("tokenFile: line", "401"),
        ("auth-provider: { name: oidc, config: { id-token: \"hunter2\\n\" } }", "401"),
    ] {
        let text = permanent_error(connect(user).await);
        assert!(text.contains(expected), "{text}");
    }
    let text = retryable_error(connect("exec: { command: sh, args: ['-c', 'echo hunter2; exit 1'] }").await);
    assert!(text.contains("credential plugin"), "{text}");
    let text =
        retryable_error(connect(r#"exec: { command: echo, args: ['{"status": {"token": ""}}'] }"#).await);
    assert!(text.contains("did not print a valid ExecCredential"), "{text}");
}

#[tokio::test]
async fn an_untrusted_server_is_permanent_and_a_closed_port_is_not() {
    let directory = tempfile::tempdir().unwrap();
    fs::copy(certificate(), directory.path().join("apiserver.crt")).unwrap();
    let at = |port| url(&Endpoint { directory: directory.path().into(), port }, "locks", "token: hunter2");
    let text = permanent_error(KubernetesStore::connect(&at(server().port)).await);
    assert!(text.contains("certificate"), "{text}");
    let text = retryable_error(KubernetesStore::connect(&at(free_port().unwrap())).await);
    assert!(text.contains("refused"), "{text}");
}

#[tokio::test]
async fn bad_urls_and_kubeconfigs_are_rejected() {
    let valid = url(&server(), "locks", "token: app");
    let names = ["", "Locks", "ann:hunter2@locks", "127.0.0.1:1", "locks/a.b", "locks/a/b"];
    let cases = names.map(|names| (url(&server(), names, ""), "NAMESPACE")).into_iter().chain([
        (format!("{valid}&token=hunter2"), "`context`"),
        (format!("{valid}&context=typo"), "typo"),
        (format!("{valid}-absent"), "failed to read"),
        (url(&server(), "locks", "token: [hunter2"), "malformed"),
    ]);
    for (url, expected) in cases {
        let Err(LockError::Setup { reason, .. }) = KubernetesStore::connect(&url).await else {
            panic!("{url}")
        };
        assert!(reason.contains(expected) && !reason.contains("hunter2"), "{url}: {reason}");
    }
}
