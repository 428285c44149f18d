//! Requests for one throwaway key, sent straight to the store: the locker's wait queue and retries would hide faults.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use crate::error::{StoreError, format_causes};
use crate::lease::{Acquired, FencingToken, Lease, Owner, Released, Renewed};
use crate::lock::locker::Locker;
use crate::rt::future::BoxFuture;
use crate::rt::sync::Mutex;
use crate::store::contract::Feature;
use crate::time::Moment;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// For leases that should outlast their check.
const LONG_TTL: Duration = Duration::from_secs(20);
/// For leases that should expire. The fraction exposes a store that rounds down to seconds.
const SHORT_TTL: Duration = Duration::from_millis(1900);

/// Why a check ended without passing.
pub(super) enum CheckError {
    Violation(String),
    Store(String),
    /// The responses came too late to show whether the store is correct.
    Inconclusive,
}

impl CheckError {
    pub(super) fn violation(reason: impl Into<String>) -> Self {
        Self::Violation(reason.into())
    }
}

/// A lease, and the interval in which the store granted or last renewed it.
pub(super) struct ProbeLease {
    /// The index of the locker that holds it.
    pub(super) locker_index: usize,
    pub(super) lease: Lease,
    pub(super) token: FencingToken,
    pub(super) sent: Moment,
    pub(super) received: Moment,
}

pub(super) struct KeyProbe<'a> {
    lockers: [&'a Locker; 2],
    key: String,
    pub(super) short_ttl: Duration,
    pub(super) long_ttl: Duration,
    /// The leases that the store may still hold.
    outstanding: Mutex<Vec<(usize, Lease)>>,
}

impl<'a> KeyProbe<'a> {
    pub(super) fn new(lockers: [&'a Locker; 2], scale: u32) -> Self {
        let shared = &lockers[0].shared;
        let range = shared.store.ttl_range();
        Self {
            lockers,
            key: format!("lockattr-self-test:{:016x}", shared.env.random()),
            short_ttl: (SHORT_TTL * scale).max(range.min).min(range.max),
            long_ttl: LONG_TTL.max(range.min).min(range.max),
            outstanding: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Moment {
        self.lockers[0].shared.env.now()
    }

    pub(super) async fn sleep_until(&self, at: Moment) {
        self.lockers[0].shared.env.sleep_until(at).await;
    }

    /// Whether contenders can all lose, as they do when they split a quorum's votes.
    pub(super) fn allows_ties(&self) -> bool {
        !self.lockers[0].shared.store.supports(Feature::OneStep)
    }

    /// A request by a new owner.
    pub(super) fn lease(&self, side: usize, ttl: Duration) -> Lease {
        let locker = self.lockers[side];
        let lease = Lease::new(locker.store_key(&self.key), locker.shared.env.owner(), ttl);
        Lease { holder: Arc::clone(&locker.shared.host), ..lease }
    }

    pub(super) async fn try_acquire(
        &self,
        side: usize,
        ttl: Duration,
    ) -> Result<Option<ProbeLease>, CheckError> {
        let (lease, sent) = (self.lease(side, ttl), self.now());
        self.outstanding.lock().push((side, lease.clone()));
        match self.send(self.lockers[side].shared.store.acquire(&lease)).await? {
            Acquired::Granted { token, .. } => {
                Ok(Some(ProbeLease { locker_index: side, lease, token, sent, received: self.now() }))
            }
            Acquired::Taken { .. } => {
                self.forget(lease.owner);
                Ok(None)
            }
            other => Err(CheckError::violation(format!("a new owner got the response {other:?}"))),
        }
    }

    pub(super) async fn renew(&self, side: usize, lease: &Lease) -> Result<Renewed, CheckError> {
        self.send(self.lockers[side].shared.store.renew(lease)).await
    }

    pub(super) async fn release(&self, side: usize, lease: &Lease) -> Result<Released, CheckError> {
        let released = self.send(self.lockers[side].shared.store.release(lease, None)).await?;
        self.forget(lease.owner);
        Ok(released)
    }

    /// Releases what the check left. A lease that cannot be released expires.
    pub(super) async fn clean_up(&self) {
        let leases = std::mem::take(&mut *self.outstanding.lock());
        join_all(leases.into_iter().map(|(side, lease)| async move { self.release(side, &lease).await }))
            .await;
    }

    async fn send<T>(&self, request: BoxFuture<'_, Result<T, StoreError>>) -> Result<T, CheckError> {
        let response = self.lockers[0].shared.with_timeout(REQUEST_TIMEOUT, request).await;
        let response =
            response.ok_or_else(|| CheckError::Store(format!("no response within {REQUEST_TIMEOUT:?}")))?;
        response.map_err(|error| CheckError::Store(format_causes(&error)))
    }

    fn forget(&self, owner: Owner) {
        self.outstanding.lock().retain(|(_, lease)| lease.owner != owner);
    }
}

/// Runs a few futures concurrently, and returns their outputs in order.
pub(super) fn join_all<F: Future>(
    futures: impl IntoIterator<Item = F>,
) -> impl Future<Output = Vec<F::Output>> {
    let mut slots: Vec<_> = futures.into_iter().map(|future| (Box::pin(future), None)).collect();
    poll_fn(move |cx| {
        for (future, output) in slots.iter_mut().filter(|(_, output)| output.is_none()) {
            if let Poll::Ready(ready) = future.as_mut().poll(cx) {
                *output = Some(ready);
            }
        }
        if slots.iter().any(|(_, output)| output.is_none()) {
            return Poll::Pending;
        }
        Poll::Ready(slots.drain(..).filter_map(|(_, output)| output).collect())
    })
}
