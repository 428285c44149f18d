//! Leases for which the API server has no time of lockattr's last write.

use std::time::{Duration, Instant};

use lockattr::Locker;
use lockattr::store::custom::{Acquired, Lease, Owner};
use lockattr_runtime::store::StoreExt as _;

use super::{open_store, server};
use crate::servers::kubernetes::kubectl;
use crate::stores::common::{lease, must_acquire};
use crate::stores::restored;

const TTL: Duration = Duration::from_secs(2);

fn clear_managed_fields(name: &str) {
    let patch = r#"{"metadata":{"managedFields":[{}]}}"#;
    let arguments =
        format!("-n locks patch lease {name} --type merge -p {patch} -o yaml --show-managed-fields");
    assert!(!kubectl(&server(), &arguments, "").unwrap().contains("manager:"));
}

#[tokio::test]
async fn an_exported_lease_is_free_for_the_first_caller_after_its_ttl() {
    let open = async || open_store("exported".to_owned()).await;
    must_acquire(&open().await, &Lease::new("job", Owner::random(), TTL)).await;
    let backup = kubectl(&server(), "-n locks get lease exported.job -o yaml", "").unwrap();
    let is_portable = |line: &&str| !line.contains("resourceVersion:") && !line.contains("uid:");
    let backup = backup.lines().filter(is_portable).collect::<Vec<_>>().join("\n");
    kubectl(&server(), "-n locks delete lease exported.job", "").unwrap();
    kubectl(&server(), "apply --validate=false -f -", &backup).unwrap();
    tokio::time::sleep(TTL + Duration::from_secs(3)).await;
    must_acquire(&open().await, &lease("job")).await;
}

#[tokio::test]
async fn a_lease_without_managed_fields_expires() {
    let open = async || open_store("cleared".to_owned()).await;
    restored::expires_for_new_processes(open, async || clear_managed_fields("cleared.job")).await;
}

#[tokio::test]
async fn a_renewing_holder_without_managed_fields_keeps_its_lock() {
    let (open, ttl) = (async || open_store("renewing".to_owned()).await, TTL * 3);
    let guard = Locker::new(open().await).lock("job").expires(ttl).acquire().await.unwrap();
    clear_managed_fields("renewing.job");
    let started = Instant::now();
    while started.elapsed() < ttl * 2 {
        let response = open().await.acquire_one(&lease("job")).await.unwrap();
        assert!(matches!(response, Acquired::Taken { .. }) && guard.is_held(), "{response:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    guard.release().await.unwrap();
}
