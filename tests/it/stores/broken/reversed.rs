//! A store that serves its waiters slowly, and newest first.

use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, ReleaseRequest, Released, Store, TakenReason, WaitlistRequest,
    WaitlistStatus,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr_runtime::store::StoreExt as _;

/// Longer than the conformance suite allows a turn before it suspects a slow machine.
const TURN: Duration = Duration::from_millis(150);
/// A handle that has not attempted for this long no longer waits.
const MAX_SILENCE: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Reversed {
    inner: MemoryStore,
    /// Handles are numbered as they are opened. The test itself has the first.
    number: usize,
    last_attempts: Arc<Mutex<BTreeMap<usize, Instant>>>,
}

pub(super) fn storage() -> impl Fn(String) -> Ready<Reversed> {
    let inner = MemoryStore::new();
    let opened = AtomicUsize::new(0);
    let last_attempts = Arc::default();
    move |_| {
        let number = opened.fetch_add(1, Ordering::SeqCst);
        ready(Reversed { inner: inner.clone(), number, last_attempts: Arc::clone(&last_attempts) })
    }
}

impl Reversed {
    fn is_newest_waiter(&self) -> bool {
        let attempts = self.last_attempts.lock().unwrap();
        attempts.range(self.number + 1..).all(|(_, at)| at.elapsed() > MAX_SILENCE)
    }
}

impl Store for Reversed {
    lockattr::forward_store!(inner: info renew inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature == Feature::Waitlist
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let lease = request.lease()?;
        if self.number > 0 {
            self.last_attempts.lock().unwrap().insert(self.number, Instant::now());
            tokio::time::sleep(TURN).await;
            if !self.is_newest_waiter() {
                return Ok(Acquired::taken(Duration::ZERO, None, TakenReason::Busy));
            }
        }
        self.inner.acquire_one(lease).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let (lease, keep) = (request.lease()?, request.keep);
        self.last_attempts.lock().unwrap().remove(&self.number);
        self.inner.release_one(lease, keep).await
    }

    /// Enters a waiter, but never tells it its position.
    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        let status = self.inner.waitlist(lease, request).await?;
        if self.number == 0 { Ok(status) } else { Err(StoreError::refused("no position")) }
    }
}
