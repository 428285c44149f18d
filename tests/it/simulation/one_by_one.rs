//! A store without a step for several keys.

use std::time::Duration;

use lockattr::lease::{Acquired, FencingToken, Forced, Lease, Record, Released, Renewed, Waiting};
use lockattr::store::{Audit, Feature, Store, StoreError, TtlRange, WaitlistRequest, WaitlistStatus, Watch};

use super::wire::Wire;

/// A store that takes several keys one by one, with the contract's default methods.
#[derive(Clone)]
pub(super) struct OneByOne(pub(super) Wire);

impl Store for OneByOne {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn ttl_range(&self) -> TtlRange {
        self.0.ttl_range()
    }

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::AtomicMany && self.0.supports(feature)
    }

    async fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        self.0.acquire(lease).await
    }

    async fn join(&self, lease: &Lease, waiting: Waiting) -> Result<Acquired, StoreError> {
        self.0.join(lease, waiting).await
    }

    fn has_waitlist(&self) -> bool {
        self.0.has_waitlist()
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        self.0.waitlist(lease, request).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        self.0.renew(lease).await
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        self.0.release(lease, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        self.0.inspect(key).await
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        self.0.list(prefix, after, limit).await
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        self.0.force_release(key, token).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.0.collect(retention, limit).await
    }

    fn watch(&self) -> Option<Watch> {
        self.0.watch()
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.0.audit().await
    }
}
