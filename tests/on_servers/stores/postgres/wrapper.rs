//! A wrapper that relies on default methods, with its conformance table. It forwards neither `join` nor `watch`.

use std::time::Duration;

use lockattr::lease::Record;
use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, ReleaseRequest, Released, Renewed, Store, StoreInfo,
    WaitlistRequest, WaitlistStatus,
};
use lockattr::store::{Audit, PostgresStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

use super::server;

struct Wrapper(PostgresStore);

impl Store for Wrapper {
    lockattr::forward_store!(0: list administer);

    fn info(&self) -> StoreInfo {
        let mut info = self.0.info();
        info.name = "wrapper";
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        !matches!(
            feature,
            Feature::ManyKeys
                | Feature::AtomicMany
                | Feature::RerunFailed
                | Feature::LateSuccess
                | Feature::FinishCancelled
        ) && self.0.supports(feature)
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        self.0.waitlist(lease, request).await
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let lease = request.lease()?;
        self.0.acquire_one(lease).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        self.0.renew(lease).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let (lease, keep) = (request.lease()?, request.keep);
        self.0.release_one(lease, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        self.0.inspect(key).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.0.collect(retention, limit).await
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.0.audit().await
    }
}

async fn wrapped(name: String) -> Wrapper {
    // Unlike the main suite, this one has no notifications.
    Wrapper(server::storage_with(format!("{name} wrapped"), "").await)
}

lockattr::conformance! {
    name: suite,
    open: wrapped,
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "it acquires keys one by one",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "notifications are off",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: "the store's own suite covers them",
        fresh_clients: "the store's own suite covers them",
        waitlist: yes,
        recent_runs: "the store's own suite covers them",
    }
}
