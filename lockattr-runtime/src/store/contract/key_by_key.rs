//! Acquires and releases several keys with one request for each.

use std::time::Duration;

use super::request::key_count_error;
use super::{AcquireRequest, Feature, ReleaseRequest, Store};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Released};

/// A store's steps on one key.
pub(crate) trait KeyByKey: Sync {
    fn acquire_key(&self, lease: &Lease) -> impl Future<Output = Result<Acquired, StoreError>> + Send;

    fn release_key(
        &self,
        lease: &Lease,
        keep: Option<Duration>,
    ) -> impl Future<Output = Result<Released, StoreError>> + Send;
}

/// Acquires the keys in order, and releases them in reverse if one is unavailable.
pub(crate) async fn acquire_one_by_one(
    store: &impl KeyByKey,
    leases: &[Lease],
) -> Result<Acquired, StoreError> {
    let first = leases.first().ok_or_else(|| key_count_error(leases))?;
    let mut response = store.acquire_key(first).await.map_err(StoreError::for_all_keys)?;
    first.record_key_response();

    let mut index = 0;
    while matches!(response, Acquired::Granted { .. }) {
        index += 1;
        let Some(lease) = leases.get(index) else { return Ok(response) };
        // After the first key, no failure is without effect: the earlier keys are held.
        response = response.and(store.acquire_key(lease).await.map_err(|error| error.partial_if(true))?);
        first.record_key_response();
    }

    // If the owner is spent, an earlier attempt whose response was lost may hold the later keys too.
    let held = if response == Acquired::Spent {
        leases.to_vec()
    } else {
        leases[..index].iter().map(Lease::clone_with_window_unused).collect()
    };
    release_one_by_one(store, &held, None).await.map_err(|error| error.partial_if(index > 0))?;
    Ok(response)
}

/// Releases the keys in reverse order, continuing after errors. Returns the first error, if any.
pub(crate) async fn release_one_by_one(
    store: &impl KeyByKey,
    leases: &[Lease],
    keep: Option<Duration>,
) -> Result<Released, StoreError> {
    let (mut worst, mut failure) = (None, None);
    for lease in leases.iter().rev() {
        match store.release_key(lease, keep).await.inspect(|_| leases[0].record_key_response()) {
            Ok(response) => worst = worst.max(Some(response)),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    match failure {
        Some(error) => Err(error.partial_if(worst.is_some())),
        None => Ok(worst.unwrap_or(Released::Released)),
    }
}

/// Sends `request` to `store`: whole, or key by key if the store lacks [`Feature::ManyKeys`].
pub(super) async fn acquire(store: &impl Store, request: &AcquireRequest) -> Result<Acquired, StoreError> {
    let key_count = request.leases.len();
    if key_count > 1 && !store.supports(Feature::ManyKeys) {
        let steps = Split { store, queue_timeout: request.queue_timeout, acquisition: Some(request) };
        return Box::pin(acquire_one_by_one(&steps, &request.leases)).await;
    }
    match store.acquire(request).await? {
        // A wrapper may forward `supports`, but only the first lease. The body would run without the other locks.
        Acquired::Granted { later_tokens, .. } if later_tokens.len() + 1 != key_count => {
            Err(key_count_error(&request.leases).partial_if(true))
        }
        response => Ok(response),
    }
}

/// Like [`acquire`], for a release.
pub(super) async fn release(store: &impl Store, request: &ReleaseRequest) -> Result<Released, StoreError> {
    if request.leases.len() > 1 && !store.supports(Feature::ManyKeys) {
        let steps = Split { store, queue_timeout: request.queue_timeout, acquisition: None };
        return Box::pin(release_one_by_one(&steps, &request.leases, request.keep)).await;
    }
    store.release(request).await
}

/// Gives each key a request of its own, for the same caller.
struct Split<'a, S> {
    store: &'a S,
    queue_timeout: Option<Duration>,
    acquisition: Option<&'a AcquireRequest>,
}

impl<S: Store> KeyByKey for Split<'_, S> {
    async fn acquire_key(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        let abandonment = self.acquisition.map_or_default(|request| request.abandonment.clone());
        let (leases, queue_timeout) = ([lease.clone()].into(), self.queue_timeout);
        self.store.acquire(&AcquireRequest { leases, waiting: None, queue_timeout, abandonment }).await
    }

    async fn release_key(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        let (leases, queue_timeout) = ([lease.clone()].into(), self.queue_timeout);
        self.store.release(&ReleaseRequest { leases, keep, queue_timeout }).await
    }
}
