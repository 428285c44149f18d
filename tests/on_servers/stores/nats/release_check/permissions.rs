//! The permissions that the store's page lists, and what works without each.

use std::time::Duration;

use lockattr::Locker;
use lockattr::lease::RecordState;
use lockattr::store::custom::{ListRequest, Store, Wake};
use lockattr::store::{NatsStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

use super::{connect, documented_permissions, server_for};
use crate::servers::Server;
use crate::servers::nats::Nats;
use crate::stores::common::{
    assert_waiter_polls, call_every_method, error_cause, lease, must_acquire, permanent_error, wait_for_wake,
};

/// A server whose user `app` has the documented permissions, except for the subjects that begin with one of `removed`.
async fn start_without(removed: &[&str]) -> (Server, String) {
    let mut permissions = documented_permissions().to_owned();
    for subject in removed {
        assert!(permissions.contains(subject), "{subject}");
        permissions = permissions.replace(&format!("\"{subject}"), &format!("\"other.{subject}"));
    }
    let server = Server::start(server_for(&permissions)).unwrap();
    connect(&server).await;
    let url = format!("nats://app:hunter2@{}/locks?lockattr_migrate=true", server.endpoint.address());
    (server, url)
}

fn count_violations(server: &Server) -> usize {
    std::fs::read_to_string(server.endpoint.directory.join("log")).unwrap().matches("Violation").count()
}

#[track_caller]
fn assert_denied(error: &StoreError, subject: &str) {
    let cause = error_cause(error);
    assert!(!error.is_unknown() && cause.contains(&format!("may not publish to `{subject}")), "{cause}");
    assert!(!cause.contains("secret"), "{cause}");
}

#[tokio::test]
async fn the_documented_permissions_suffice() {
    let (server, url) = start_without(&[]).await;
    let store = NatsStore::connect(&url).await.unwrap();
    let mut watch = store.watch().unwrap();
    wait_for_wake(&mut watch, &Wake::Missed).await;
    let job = lease("woken");
    must_acquire(&store, &job).await;
    store.release_one(&job, None).await.unwrap();
    wait_for_wake(&mut watch, &Wake::Freed(job.key)).await;
    assert_eq!(store.collect(Duration::ZERO, 10).await.unwrap(), 1);
    call_every_method(&store).await.unwrap();
    assert_eq!(count_violations(&server), 0);
}

#[tokio::test]
async fn looking_needs_no_permission_to_write() {
    let (server, url) = start_without(&["$KV.", "$JS.API.STREAM.PURGE", "lockattr.freed"]).await;
    must_acquire(&connect(&server).await, &lease("job")).await;
    let store = NatsStore::connect(&url).await.unwrap();
    assert!(matches!(store.inspect("job").await.unwrap().unwrap().state, RecordState::Held { .. }));
    assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap().len(), 1);
    store.audit().await.unwrap();
    assert_eq!(count_violations(&server), 0);
    assert_denied(&store.acquire_one(&lease("secret")).await.unwrap_err(), "$KV.locks.>`");
}

#[tokio::test]
async fn waiters_poll_without_notifications() {
    let (server, url) = start_without(&["lockattr.freed"]).await;
    let holder = Locker::connect(&url).await.unwrap();
    assert_waiter_polls(&holder, NatsStore::connect(&url).await.unwrap()).await;
    for _ in 0..50 {
        holder.lock("job").run(async |_| ()).await.unwrap();
    }
    assert!(count_violations(&server) < 10, "each release was logged");
}

#[tokio::test]
async fn locks_work_without_purges_and_consumers() {
    for (removed, is_listable) in
        [("$JS.API.STREAM.PURGE", true), ("$JS.API.CONSUMER.MSG.NEXT", false), ("$JS.API.CONSUMER.", false)]
    {
        let (_server, url) = start_without(&[removed]).await;
        let store = NatsStore::connect(&url).await.unwrap();
        Locker::new(store.clone()).lock("secret").run(async |_| ()).await.unwrap();
        assert_eq!(store.list(ListRequest::new("", None, 10)).await.is_ok(), is_listable);
        assert_denied(&store.collect(Duration::ZERO, 10).await.unwrap_err(), removed);
    }
}

#[tokio::test]
async fn a_missing_permission_is_named_when_connecting() {
    let (_server, url) = start_without(&["$JS.API.STREAM.INFO"]).await;
    let text = permanent_error(NatsStore::connect(&url).await);
    assert!(text.contains("may not publish to `$JS.API.STREAM.INFO.KV_locks`"), "{text}");

    let (_server, url) = start_without(&["_INBOX"]).await;
    let text = permanent_error(NatsStore::connect(&url).await);
    assert!(text.contains("`inbox_prefix=`"), "{text}");
    call_every_method(&NatsStore::connect(&format!("{url}&inbox_prefix=other._INBOX")).await.unwrap())
        .await
        .unwrap();
}

/// Hosted accounts have this limit, and the server closes a connection that exceeds it.
#[tokio::test]
async fn concurrent_requests_share_one_subscription() {
    let server = Server::start(Nats::with("max_subscriptions: 2")).unwrap();
    let store = connect(&server).await;

    let leases: Vec<_> = (0..50).map(|n| lease(&format!("job{n}"))).collect();
    futures_util::future::join_all(leases.iter().map(|lease| must_acquire(&store, lease))).await;
    assert_eq!(store.list(ListRequest::new("", None, 100)).await.unwrap().len(), 50);
}
