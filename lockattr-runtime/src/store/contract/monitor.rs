//! The grace period: a server that may have lost grants gives no new ones until their holders have noticed.
//!
//! A store only reports on its server. The gate here keeps new grants back, and `engine::renewal` has the holders' side.
//!
//! Invariant: a call gets a grant only from a server that was checked, and whose grace period is over.

use std::fmt;
use std::pin::Pin;
use std::time::Duration;

use futures_util::future::join;

use super::AcquireRequest;
use crate::error::StoreError;
use crate::lease::{Acquired, Lease};
use crate::rt::future::BoxFuture;
use crate::time::Moment;

/// Why a server is checked.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    BeforeRequest,
    AfterGrant,
    Holding,
}

impl Occasion {
    /// How old the last check may be, if the server can be replaced behind an open connection.
    #[must_use]
    pub const fn max_check_age(self) -> Duration {
        Duration::from_millis(match self {
            Self::BeforeRequest => 1000,
            Self::AfterGrant => 2000,
            Self::Holding => 500,
        })
    }
}

/// What a store knows about the restarts and failovers of its servers. Not part of the public API.
#[doc(hidden)]
pub trait ServerMonitor: fmt::Debug + Send + Sync {
    /// What is left of the grace period on the server of `lease`, or `None` if that needs a check. A store that
    /// checks within the request itself returns zero before it.
    fn known_grace(&self, lease: &Lease, occasion: Occasion) -> Option<Duration>;

    /// Checks the servers of `leases`, and returns the longest rest of a grace period.
    fn check<'a>(
        &'a self,
        leases: &'a [&'a Lease],
        occasion: Occasion,
    ) -> BoxFuture<'a, Result<Duration, StoreError>>;

    /// A check that can run beside the request for `lease`, on the same connection, because the last one has merely aged.
    /// It fails unless that connection's server may grant locks.
    fn check_meanwhile<'a>(&'a self, _lease: &'a Lease) -> Option<BoxFuture<'a, Result<(), StoreError>>> {
        None
    }

    /// Finds out, without a write, whether checks can work under `prefix`. The store's next audit reports that.
    fn probe_prefix<'a>(&'a self, _prefix: &'a str) -> BoxFuture<'a, Result<(), StoreError>> {
        Box::pin(async { Ok(()) })
    }

    /// When a check last found that a server may have lost leases.
    fn changed_at(&self) -> Moment;

    /// How long ago the server of `lease` restarted or failed over, as its marker showed in the last check.
    fn time_since_change(&self, _lease: &Lease) -> Option<Duration> {
        None
    }

    /// What is left of a grace period that a check has found on a server of `lease` since `confirmed_at`. `None` if none
    /// is known to be running.
    fn time_to_confirm(&self, lease: &Lease, confirmed_at: Moment) -> Option<Duration>;
}

/// Awaits the `response` to `request`, unless a server of its leases is in a grace period.
pub(super) async fn gate(
    monitor: Option<&dyn ServerMonitor>,
    request: &AcquireRequest,
    response: Pin<&mut impl Future<Output = Result<Acquired, StoreError>>>,
) -> Result<Acquired, StoreError> {
    let leases = &*request.leases;
    let Some(monitor) = monitor.filter(|_| leases.iter().any(Lease::is_monitored)) else {
        return response.await;
    };
    let is_open =
        |occasion| leases.iter().all(|lease| monitor.known_grace(lease, occasion) == Some(Duration::ZERO));

    let response = if is_open(Occasion::BeforeRequest) {
        response.await?
    } else if let Some(check) = monitor.check_meanwhile(&leases[0]) {
        let (checked, response) = Box::pin(join(request.scope(check), response)).await;
        let response = response?;
        // Even a rejection may be from a former primary.
        checked.map_err(|error| {
            error.before_request().partial_if(matches!(response, Acquired::Granted { .. }))
        })?;
        response
    } else {
        let checked =
            request.scope(Box::pin(fail_during_grace(monitor, leases, Occasion::BeforeRequest))).await;
        checked.map_err(StoreError::before_request)?;
        response.await?
    };
    // The store may have reconnected since the check, or a pooler may have kept the request for another server.
    if matches!(response, Acquired::Granted { .. })
        && !is_open(Occasion::AfterGrant)
        && !request.abandonment.is_abandoned()
    {
        let checked = request.scope(Box::pin(fail_during_grace(monitor, leases, Occasion::AfterGrant))).await;
        checked.map_err(|error| error.partial_if(true))?;
    }
    Ok(response)
}

async fn fail_during_grace(
    monitor: &dyn ServerMonitor,
    leases: &[Lease],
    occasion: Occasion,
) -> Result<(), StoreError> {
    let left = monitor.check(&Vec::from_iter(leases), occasion).await?;
    if left.is_zero() { Ok(()) } else { Err(StoreError::grace(left)) }
}
