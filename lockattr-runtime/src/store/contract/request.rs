//! The requests to acquire and to release keys.

use std::sync::Arc;
use std::time::Duration;

use crate::error::StoreError;
use crate::lease::{Lease, Waiting};
use crate::rt::caller::{Abandonment, Caller};

/// A request for [`Store::acquire`](super::Store::acquire).
///
/// A wrapper that changes it, or moves it to another task, should clone it. The clone keeps the caller's deadline, and
/// still tells a built-in store when the caller is cancelled.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct AcquireRequest {
    /// The leases to acquire, all of one owner. There is exactly one, unless the store has
    /// [`Feature::ManyKeys`](super::Feature::ManyKeys).
    pub leases: Arc<[Lease]>,
    /// Set if the caller will wait for its only key, and retry. A store may ignore it, unless it has
    /// [`Feature::Queue`](super::Feature::Queue).
    ///
    /// With that feature, an owner that finds the key held is appended to its wait queue, or keeps its position, and
    /// the response has `queued` set. A release atomically grants the key to the first queued owner, as if it had just
    /// requested it, and sends [`Wake::Granted`](super::Wake::Granted) to its watch. Skip owners that cannot be
    /// notified or whose entry has expired. An owner leaves the queue with a release.
    ///
    /// Some waiters cannot be queued, such as those with multiple keys. To avoid starving them, leave the key
    /// free between holders while they wait.
    pub waiting: Option<Waiting>,
    /// How long the request may wait in this process, as for a connection. After that, [refuse](StoreError::refused) it
    /// unsent, so that its caller need not assume a grant. A store may ignore it.
    pub queue_timeout: Option<Duration>,
    pub(crate) abandonment: Abandonment,
}

impl AcquireRequest {
    /// Creates a request for a caller that does not wait.
    #[must_use]
    pub fn new(leases: impl Into<Arc<[Lease]>>) -> Self {
        Self {
            leases: leases.into(),
            waiting: None,
            queue_timeout: None,
            abandonment: Abandonment::default(),
        }
    }

    /// Returns the only lease.
    ///
    /// # Errors
    ///
    /// Fails if the request has several.
    pub fn lease(&self) -> Result<&Lease, StoreError> {
        only(&self.leases)
    }

    /// Runs a built-in store's `work` on behalf of this request's caller.
    pub(crate) fn scope<F: Future + Unpin>(&self, work: F) -> impl Future<Output = F::Output> + Unpin {
        self.abandonment.scope(self.queue_timeout, work)
    }
}

/// A request for [`Store::release`](super::Store::release).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReleaseRequest {
    /// The leases to release, as in [`AcquireRequest::leases`].
    pub leases: Arc<[Lease]>,
    /// The minimum hold: the keys stay reserved until this long after the grant.
    pub keep: Option<Duration>,
    /// As in [`AcquireRequest::queue_timeout`]. A caller that sets it repeats a refused release.
    pub queue_timeout: Option<Duration>,
}

impl ReleaseRequest {
    /// Creates a request without a queue timeout.
    #[must_use]
    pub fn new(leases: impl Into<Arc<[Lease]>>, keep: Option<Duration>) -> Self {
        Self { leases: leases.into(), keep, queue_timeout: None }
    }

    /// Returns the only lease.
    ///
    /// # Errors
    ///
    /// Fails if the request has several.
    pub fn lease(&self) -> Result<&Lease, StoreError> {
        only(&self.leases)
    }

    /// Runs a built-in store's `work` on behalf of this request's caller.
    pub(crate) fn scope<F: Future + Unpin>(&self, work: F) -> impl Future<Output = F::Output> + Unpin {
        Caller::with_queue_timeout(self.queue_timeout).scope(work)
    }
}

fn only(leases: &[Lease]) -> Result<&Lease, StoreError> {
    let [lease] = leases else { return Err(key_count_error(leases)) };
    Ok(lease)
}

pub(crate) fn key_count_error(leases: &[Lease]) -> StoreError {
    let count = leases.len();
    StoreError::refused(format!(
        "the store or its wrapper cannot handle a request with {count} keys; see `Feature::ManyKeys`"
    ))
    .not_retryable()
}
