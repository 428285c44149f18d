//! A type-erased store, so that each case is compiled once rather than once per store. It logs every request and
//! response.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::operation_log::OperationLog;
use crate::lease::{Acquired, Lease, Record, Released, Renewed};
use crate::store::contract::erased::{ErasedStore, erase};
use crate::store::contract::{
    AcquireRequest, AdminAction, Administered, ListRequest, ReleaseRequest, StoreInfo,
};
use crate::store::{Store, StoreError};

/// A type-erased store.
#[derive(Clone)]
pub struct AnyStore(Arc<dyn ErasedStore>, OperationLog);

impl AnyStore {
    pub(super) fn new(store: impl Store, steps: OperationLog) -> Self {
        steps.set_store_name(store.info().name);
        Self(erase(store), steps)
    }
}

/// Formats the minimum hold of a release for the operation log.
struct MinHoldArg(Option<Duration>);

impl fmt::Debug for MinHoldArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(keep) => write!(f, "and keep it for {keep:?}"),
            None => f.write_str("()"),
        }
    }
}

impl fmt::Debug for AnyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AnyStore").field(&self.0.name()).finish()
    }
}

#[deny(clippy::missing_trait_methods, reason = "a method that is missing here would test the default")]
impl Store for AnyStore {
    crate::__forward_store!(0: supports waitlist watch audit waiters close_idle_connections estimate_usage);

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let response = self.0.acquire(request.clone()).await;
        let verb = if request.waiting.is_some() { "join" } else { "acquire" };
        self.1.record(verb, &request.leases, &(), &response);
        response
    }

    /// The suite's server may be new, and its cases must not wait for a grace period.
    fn info(&self) -> StoreInfo {
        let mut info = self.0.info();
        info.internal.monitor = None;
        info
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let response = self.0.renew(lease).await;
        self.1.record("renew", std::slice::from_ref(lease), &(), &response);
        response
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let response = self.0.release(request.clone()).await;
        self.1.record("release", &request.leases, &MinHoldArg(request.keep), &response);
        response
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        let response = self.0.inspect(key).await;
        self.1.record("inspect", &[], &key, &response);
        response
    }

    async fn list(&self, request: ListRequest<'_>) -> Result<Vec<Record>, StoreError> {
        let response = self.0.list(request).await;
        self.1.record("list", &[], &request, &response);
        response
    }

    async fn administer(&self, key: &str, action: AdminAction) -> Result<Option<Administered>, StoreError> {
        let response = self.0.administer(key, action).await;
        self.1.record("administer", &[], &(key, action), &response);
        response
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        let response = self.0.collect(retention, limit).await;
        self.1.record("collect", &[], &(retention, limit), &response);
        response
    }
}
