//! Calls that a timeout cancels: what each costs the store, and whether a service recovers from a peak of them.

use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::Poll;
use std::time::Duration;

use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, Lease, ReleaseRequest, Released, Renewed, Store,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr::{LockBuilder, Locker, SimMachine};
use lockattr_runtime::store::StoreExt as _;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::clock::StoreClock;

const TTL: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
/// The link therefore completes 50 calls a second.
const ROUND_TRIP: Duration = Duration::from_millis(20);

tokio::task_local! {
    /// Set in the task of a call. An acquisition that is polled elsewhere has lost its caller.
    static CALLER: ();
}

/// A connection that serves one request per round trip, in order of arrival.
struct Connection {
    slot: Arc<Semaphore>,
    sent: AtomicU32,
}

impl Connection {
    fn new() -> Arc<Self> {
        Arc::new(Self { slot: Arc::new(Semaphore::new(1)), sent: AtomicU32::new(0) })
    }

    fn sent(&self) -> u32 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Queues `request`, unless it `is_abandoned` first. Once sent, it takes effect even if this future is dropped.
    async fn send<T: Send + 'static>(
        &self,
        is_abandoned: fn() -> bool,
        request: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let mut slot = pin!(Arc::clone(&self.slot).acquire_owned());
        let slot =
            poll_fn(
                |cx| if is_abandoned() { Poll::Ready(None) } else { slot.as_mut().poll(cx).map(Result::ok) },
            );
        let slot = slot.await.ok_or_else(|| StoreError::refused("the caller is gone"))?;
        self.sent.fetch_add(1, Ordering::Relaxed);
        let response = tokio::spawn(async move {
            sleep(ROUND_TRIP).await;
            drop(slot);
            request.await
        });
        response.await.unwrap()
    }
}

/// A store of limited capacity. Like the built-in ones, it queues acquisitions apart from other requests, and does not
/// send those whose caller is gone.
#[derive(Clone)]
struct QueueingLink {
    store: MemoryStore,
    acquisitions: Arc<Connection>,
    renewals_and_releases: Arc<Connection>,
    finishes_cancelled_requests: bool,
    /// Acquisitions are sent, but neither arrive nor get a response.
    loses_acquisitions: bool,
}

impl QueueingLink {
    fn new() -> Self {
        Self {
            store: StoreClock::new().new_store(),
            acquisitions: Connection::new(),
            renewals_and_releases: Connection::new(),
            finishes_cancelled_requests: true,
            loses_acquisitions: false,
        }
    }

    fn locker(&self) -> Locker {
        Locker::simulated(self.clone(), &SimMachine::new(1))
    }

    async fn send_acquisition<T: Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, StoreError>> + Send + 'static,
    ) -> Result<T, StoreError> {
        let is_lost = self.loses_acquisitions;
        let request = async move { if is_lost { pending().await } else { request.await } };
        self.acquisitions.send(|| CALLER.try_with(|()| ()).is_err(), request).await
    }
}

impl Store for QueueingLink {
    lockattr::__forward_store!(store: info inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::FinishCancelled => self.finishes_cancelled_requests,
            _ => !matches!(feature, Feature::Watch | Feature::Queue) && self.store.supports(feature),
        }
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let (store, leases) = (self.store.clone(), Arc::clone(&request.leases));
        self.send_acquisition(async move { store.acquire_many(&leases).await }).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let (store, lease) = (self.store.clone(), lease.clone());
        self.renewals_and_releases.send(|| false, async move { store.renew(&lease).await }).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let (store, request) = (self.store.clone(), request.clone());
        self.renewals_and_releases.send(|| false, async move { store.release(&request).await }).await
    }
}

#[derive(Clone, Copy, Debug)]
enum CallKind {
    OneKey,
    TwoKeys,
    Reader,
    OncePer,
    Webhook,
}

impl CallKind {
    const ALL: [Self; 5] = [Self::OneKey, Self::TwoKeys, Self::Reader, Self::OncePer, Self::Webhook];

    fn builder(self, locker: &Locker, key: &str) -> LockBuilder {
        let builder = match self {
            Self::OneKey => locker.lock(key),
            Self::TwoKeys => locker.lock_many([key.to_owned(), format!("{key}:other")]),
            Self::Reader => locker.lock(key).read(true),
            Self::OncePer => locker.lock(key).once_per(HOUR),
            Self::Webhook => locker.lock(key).min_hold(HOUR).rerun_failed(true),
        };
        builder.expires(TTL)
    }
}

/// Starts a call that is cancelled after `limit`. The task returns whether the call has completed.
fn spawn_call(builder: LockBuilder, limit: Duration) -> JoinHandle<bool> {
    tokio::spawn(CALLER.scope((), async move {
        let call = builder.run_fallible(async |_| Ok::<_, ()>(()));
        matches!(timeout(limit, call).await, Ok(Ok(Ok(()))))
    }))
}

/// Cancels a call for `"key"` within its first round trip. Returns how many acquisitions and releases have been sent
/// when its lease would have expired.
async fn cost_of_cancelled_call(link: &QueueingLink, kind: CallKind) -> (u32, u32) {
    let locker = link.locker();
    assert!(!spawn_call(kind.builder(&locker, "key"), ROUND_TRIP / 2).await.unwrap());
    sleep(TTL + Duration::from_secs(1)).await;
    (link.acquisitions.sent(), link.renewals_and_releases.sent())
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_that_was_never_sent_costs_no_request() {
    for kind in CallKind::ALL {
        let link = QueueingLink::new();
        let _occupied = link.acquisitions.slot.acquire().await.unwrap();
        assert_eq!(cost_of_cancelled_call(&link, kind).await, (0, 0), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_that_was_granted_costs_one_release() {
    for kind in CallKind::ALL {
        let link = QueueingLink::new();
        assert_eq!(cost_of_cancelled_call(&link, kind).await, (1, 1), "{kind:?}");
        // Neither a window nor a minimum hold is left.
        let again = kind.builder(&link.locker(), "key").wait(Duration::ZERO);
        assert!(spawn_call(again, TTL).await.unwrap(), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_that_found_its_key_taken_costs_no_release() {
    for kind in CallKind::ALL {
        let link = QueueingLink::new();
        let other = Locker::simulated(link.store.clone(), &SimMachine::new(2));
        let _guard = other.lock("key").acquire().await.unwrap();
        assert_eq!(cost_of_cancelled_call(&link, kind).await, (1, 0), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_call_with_an_unknown_outcome_costs_about_ten_releases() {
    for kind in CallKind::ALL {
        for finishes_cancelled_requests in [false, true] {
            let link =
                QueueingLink { finishes_cancelled_requests, loses_acquisitions: true, ..QueueingLink::new() };
            let cost = cost_of_cancelled_call(&link, kind).await;
            assert!(matches!(cost, (1, 8..=12)), "{kind:?}, {finishes_cancelled_requests}: {cost:?}");
        }
    }
}

/// Starts `per_second` calls a second for `seconds`, each on its own keys and behind a timeout of 500 ms.
async fn offer_load(
    locker: &Locker,
    kind: CallKind,
    phase: &str,
    per_second: u32,
    seconds: u32,
) -> Vec<JoinHandle<bool>> {
    let mut calls = Vec::new();
    for call in 0..per_second * seconds {
        calls.push(spawn_call(kind.builder(locker, &format!("{phase}:{call}")), Duration::from_millis(500)));
        sleep(Duration::from_secs(1) / per_second).await;
    }
    calls
}

async fn percent_served(calls: Vec<JoinHandle<bool>>) -> usize {
    let (offered, mut served) = (calls.len(), 0);
    for call in calls {
        served += usize::from(call.await.unwrap());
    }
    served * 100 / offered
}

#[tokio::test(start_paused = true)]
async fn the_normal_load_is_served_again_within_five_seconds_of_a_peak() {
    for kind in CallKind::ALL {
        let locker = QueueingLink::new().locker();
        let before = offer_load(&locker, kind, "before", 20, 1).await;
        let peak = offer_load(&locker, kind, "peak", 200, 5).await;
        offer_load(&locker, kind, "recovery", 20, 5).await;
        let after = offer_load(&locker, kind, "after", 20, 5).await;
        let (before, peak, after) =
            (percent_served(before).await, percent_served(peak).await, percent_served(after).await);
        let served = format!("{kind:?}: {before}% before the peak, {peak}% during it and {after}% after it");
        assert!(before == 100 && peak < 50, "the peak alone must overload the link; {served}");
        assert!(after >= 95, "{served}");
    }
}
