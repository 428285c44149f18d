//! The conformance suite on a real API server, under the Role from the manual.

mod release_check {
    mod access;
    mod kubeconfigs;
    mod oversized;
    mod plain_http;
    mod plugins;
    mod responses;
    mod restores;
    mod throttling;

    use super::*;
}

use lockattr::Locker;
use lockattr::store::KubernetesStore;
use lockattr::store::custom::Store;
use lockattr_runtime::store::StoreExt as _;

use super::common::{error_cause, lease, must_acquire};
use crate::servers::kubernetes::{Kubernetes, kubectl, url};
use crate::servers::{Endpoint, Server};

pub(super) fn server() -> Endpoint {
    Server::shared("kubernetes", || Box::new(Kubernetes::default())).unwrap()
}

async fn open_store(name: String) -> KubernetesStore {
    let names = format!("locks/{}", name.to_lowercase().replace('_', "-").trim_matches('-'));
    KubernetesStore::connect(&url(&server(), &names, "token: app")).await.unwrap()
}

lockattr::conformance! {
    name: suite,
    open: open_store,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a request changes one Lease",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: yes,
        one_step: yes,
        queue: "waiters are notified that the key is free",
        any_executor: yes,
        processes: yes,
        fresh_clients: yes,
        waitlist: "it has no waitlist",
        recent_runs: yes,
    }
}

#[tokio::test]
async fn kubectl_shows_the_holder_until_the_release() {
    let locker = Locker::connect(&url(&server(), "locks", "token: app")).await.unwrap();
    let table = || kubectl(&server(), "get leases -n locks lockattr.nightly", "").unwrap();
    let holder = format!("process {} on ", std::process::id());
    let guard = locker.lock("nightly").acquire().await.unwrap();
    assert!(table().contains(&holder), "{}", table());
    guard.release().await.unwrap();
    assert!(!table().contains(&holder), "{}", table());
}

/// Processes that disagree on a name do not exclude each other.
#[tokio::test]
async fn lease_names_and_the_location_are_stable() {
    let store = open_store("names".to_owned()).await;
    must_acquire(&store, &lease("Order:7")).await;
    let names = kubectl(&server(), "get leases -n locks -l lockattr/set=names -o name", "").unwrap();
    assert_eq!(names.trim(), "lease.coordination.k8s.io/names.order-7.d9c7afadd33382d0857ff1ab95d298ae");
    assert_eq!(store.info().location, Some(format!("{}, namespace locks, set names", server().address())));
}

#[tokio::test]
async fn the_lease_of_another_program_is_not_overwritten() {
    let foreign = "apiVersion: coordination.k8s.io/v1\nkind: Lease\nmetadata: { name: foreign.k }\nspec: { holderIdentity: go }";
    kubectl(&server(), "create -n locks --validate=false -f -", foreign).unwrap();
    let error = open_store("foreign".to_owned()).await.acquire_one(&lease("k")).await.unwrap_err();
    assert!(error_cause(&error).contains("lockattr did not write"), "{error:?}");
}
