//! Shorthands for tests that call a store directly.

use std::time::Duration;

use super::{AcquireRequest, AdminAction, Administered, ReleaseRequest, Store, key_by_key};
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Forced, Lease, Paused, Released, Reopened, Waiting};

/// Builds each kind of request, and returns its own kind of outcome. Not part of the public API.
#[doc(hidden)]
#[allow(
    async_fn_in_trait,
    reason = "its only implementation is known, and so is whether its futures are `Send`"
)]
pub trait StoreExt: Store + Sized {
    async fn acquire_one(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        self.acquire(&AcquireRequest::new([lease.clone()])).await
    }

    async fn join(&self, lease: &Lease, waiting: Waiting) -> Result<Acquired, StoreError> {
        self.acquire(&AcquireRequest { waiting: Some(waiting), ..AcquireRequest::new([lease.clone()]) }).await
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<Acquired, StoreError> {
        key_by_key::acquire(self, &AcquireRequest::new(leases)).await
    }

    async fn release_one(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        self.release(&ReleaseRequest::new([lease.clone()], keep)).await
    }

    async fn release_many(&self, leases: &[Lease], keep: Option<Duration>) -> Result<Released, StoreError> {
        key_by_key::release(self, &ReleaseRequest::new(leases, keep)).await
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let forced =
            self.administer(key, AdminAction::ForceRelease(token)).await?.and_then(Administered::forced);
        forced.ok_or_else(|| StoreError::refused("the store cannot force a release"))
    }

    async fn force_release_holder(
        &self,
        key: &str,
        token: FencingToken,
    ) -> Result<Option<Forced>, StoreError> {
        Ok(self.administer(key, AdminAction::ForceReleaseHolder(token)).await?.and_then(Administered::forced))
    }

    async fn pause(&self, key: &str, time: Duration) -> Result<Option<Paused>, StoreError> {
        Ok(self.administer(key, AdminAction::Pause(time)).await?.and_then(Administered::paused))
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        let reopened =
            self.administer(key, AdminAction::Reopen(token)).await?.and_then(Administered::reopened);
        Ok(reopened.unwrap_or(Reopened::Unsupported))
    }
}

impl<S: Store> StoreExt for S {}
