//! etcd servers that omit parts of a response, stall, or extend their leases.

use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::etcd_client::Client;
use lockattr::lease::RecordState;
use lockattr::store::EtcdStore;
use lockattr::store::custom::{Acquired, Lease, ListRequest, Owner, Store};
use lockattr_runtime::store::StoreExt as _;

use super::proxy::{Omit, Proxy};
use crate::servers::{Server, etcd::Etcd};
use crate::stores::common::{TTL, error_cause, must_acquire};
use crate::stores::{marker_stores, self_test_report};

fn lease() -> Lease {
    Lease::new("job", Owner::random(), TTL)
}

fn start(omit: Omit) -> (Server, Proxy) {
    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    let proxy = Proxy::start(server.endpoint.address(), omit);
    (server, proxy)
}

async fn connect(proxy: &Proxy) -> EtcdStore {
    EtcdStore::connect(&proxy.url).await.unwrap()
}

#[tokio::test]
async fn a_held_key_is_not_granted_when_reads_omit_the_lease() {
    for omit in [Omit::LeasesOfKeysOnlyReads, Omit::Leases] {
        let (_server, proxy) = start(omit);
        let (held, other) = (lease(), connect(&proxy).await);
        must_acquire(&connect(&proxy).await, &held).await;
        let second = other.acquire_one(&lease()).await.unwrap();
        assert!(matches!(second, Acquired::Taken { .. }), "{omit:?}: {second:?}");
        assert!(matches!(other.inspect("job").await.unwrap().unwrap().state, RecordState::Held { .. }));
        assert_eq!(other.list(ListRequest::new("", None, 10)).await.unwrap().len(), 1);
        other.release_one(&held, None).await.unwrap();
        must_acquire(&other, &lease()).await;
    }
}

#[tokio::test]
async fn the_self_test_catches_a_server_on_which_held_keys_look_free() {
    let run = async |omit| {
        let (_server, proxy) = start(omit);
        let (first, second) = (Locker::new(connect(&proxy).await), Locker::new(connect(&proxy).await));
        first.self_test(&second).await.unwrap()
    };
    self_test_report::assert_fails(&run(Omit::Markers).await, "exclusion failed");
    let report = run(Omit::LeasesOfKeysOnlyReads).await;
    assert!(report.passed(), "{report}");
}

#[tokio::test]
async fn a_held_record_without_its_value_is_an_error() {
    let (_server, proxy) = start(Omit::Values);
    must_acquire(&connect(&proxy).await, &lease()).await;
    let error = connect(&proxy).await.acquire_one(&lease()).await.unwrap_err();
    assert!(error_cause(&error).contains("did not write"), "{error:?}");
}

#[tokio::test]
async fn nothing_is_acquired_without_a_lease_for_its_marker() {
    let (_server, proxy) = start(Omit::GrantedIds);
    let error = connect(&proxy).await.acquire_one(&lease()).await.unwrap_err();
    assert!(error_cause(&error).contains("did not grant a lease"), "{error:?}");
}

/// Every election resets all leases to their full TTL, and so does a keep-alive.
#[tokio::test]
async fn a_minimum_hold_ends_although_etcd_extends_its_lease() {
    let (server, proxy) = start(Omit::Nothing);
    let mut client = Client::connect([server.endpoint.address().to_string()], None).await.unwrap();
    let (store, held, keep) = (connect(&proxy).await, lease(), Duration::from_secs(3));
    let started = Instant::now();
    must_acquire(&store, &held).await;
    store.release_one(&held, Some(keep)).await.unwrap();
    while !matches!(connect(&proxy).await.acquire_one(&lease()).await.unwrap(), Acquired::Granted { .. }) {
        assert!(started.elapsed() < Duration::from_secs(25), "the hold does not end");
        for lease in client.leases().await.unwrap().leases() {
            // The lease of the released lock may be gone by now.
            client.lease_keep_alive(lease.id()).await.ok();
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert!(started.elapsed() >= keep);
}

#[tokio::test]
async fn abandoned_requests_are_not_sent() {
    let (server, proxy) = start(Omit::Nothing);
    marker_stores::abandoned_requests_are_not_sent(&server, &connect(&proxy).await, || proxy.requests())
        .await;
}
