//! Redis servers whose eviction policy changes, or that reject some commands.

use lockattr::Locker;
use lockattr::lease::Mode;
use lockattr::store::Level;
use lockattr::store::custom::{ListRequest, Released, Renewed, Store};
use lockattr_runtime::store::StoreExt as _;

use super::server::{Server, lease};
use crate::stores::common::{error_cause, eventually, must_acquire};

#[tokio::test]
async fn a_policy_that_turns_unsafe_stops_new_locks_and_spares_held_ones() {
    let server = Server::start(&["--maxmemory", "100mb"]);
    let store = server.store().await;
    let leases = |name: &str| {
        let mut shared = lease(&format!("{name}:shared"));
        shared.mode = Mode::Shared;
        [lease(name), shared]
    };

    let (held, new) = (leases("held"), leases("new"));
    for lease in &held {
        must_acquire(&store, lease).await;
    }

    server.execute(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
    server.execute(&["CLIENT", "KILL", "TYPE", "normal"]);
    for (held, new) in held.iter().zip(&new) {
        assert_ne!(eventually(async || store.renew(held).await).await, Renewed::Lost);
        let error = store.acquire_one(new).await.unwrap_err();
        assert!(!error.is_unknown() && error_cause(&error).contains("maxmemory-policy"), "{error:?}");
        assert_eq!(store.release_one(held, None).await.unwrap(), Released::Released);
    }

    // An audit reads the policy over the open connection, as the store does once a minute.
    for (policy, is_safe) in [("noeviction", true), ("allkeys-lru", false)] {
        server.execute(&["CONFIG", "SET", "maxmemory-policy", policy]);
        store.audit().await.unwrap();
        assert_eq!(store.acquire_one(&lease(policy)).await.is_ok(), is_safe, "{policy}");
    }
}

#[tokio::test]
async fn a_disabled_info_command_is_a_finding_and_locks_work() {
    let server = Server::start(&["--appendonly", "yes", "--rename-command", "INFO", "HIDDEN"]);
    let locker = Locker::connect(&server.url()).await.unwrap();
    assert_eq!(locker.audit().await.unwrap().level, Level::None);
    locker.lock("job").run(async |_| ()).await.unwrap();
}

#[tokio::test]
async fn a_record_that_may_not_be_read_is_not_reported_as_free() {
    let server = Server::start(&[]);
    let (store, job) = (server.store().await, lease("job"));
    must_acquire(&store, &job).await;
    server.execute(&["ACL", "SETUSER", "default", "-hmget"]);
    let error = store.inspect(&job.key).await.unwrap_err();
    assert!(error_cause(&error).contains("hmget"), "{error:?}");
    store.list(ListRequest::new("", None, 10)).await.unwrap_err();
}
