//! The network between one machine and the store: delays, losses, duplicates and partitions.
//!
//! Invariant: a request in flight continues even if its sender is dropped.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use lockattr::lease::Record;
use lockattr::store::custom::{
    AcquireRequest, Acquired, AdminAction, Administered, Feature, Lease, ListRequest, ReleaseRequest,
    Released, Renewed, Store, StoreInfo, WaitlistRequest, WaitlistStatus, Wake, Watch,
};
use lockattr::store::{Audit, StoreError};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::history::History;
use super::oracle::Oracle;
use super::scenario::{InjectedBug, Scenario};
use crate::rng::Rng;

/// A machine's connection to the store.
#[derive(Clone)]
pub(super) struct Network(Arc<NetworkInner>);

struct NetworkInner {
    oracle: Arc<Oracle>,
    history: Arc<History>,
    scenario: Scenario,
    state: Mutex<State>,
}

struct State {
    rng: Rng,
    /// The network is repaired: requests arrive, and arrive fast.
    healed: bool,
    partitioned: bool,
}

/// What happens to one request.
#[expect(clippy::struct_excessive_bools, reason = "the events are independent")]
#[derive(Debug, Default)]
struct DeliveryPlan {
    request_delay: Duration,
    response_delay: Duration,
    rejected: bool,
    lose_request: bool,
    lose_response: bool,
    /// If the request or its response is lost, the caller hangs instead of getting an error.
    hangs_on_loss: bool,
    /// The request fails for its caller at once, and arrives after this long.
    late_by: Option<Duration>,
    /// The request arrives once more after this long.
    duplicate_after: Option<Duration>,
}

impl Network {
    pub(super) fn new(oracle: Arc<Oracle>, history: Arc<History>, scenario: Scenario, rng: Rng) -> Self {
        let state = Mutex::new(State { rng, healed: false, partitioned: false });
        Self(Arc::new(NetworkInner { oracle, history, scenario, state }))
    }

    pub(super) fn set_partitioned(&self, cut: bool) {
        self.with_state(|state| state.partitioned = cut);
    }

    pub(super) fn heal(&self) {
        self.with_state(|state| (state.healed, state.partitioned) = (true, false));
    }

    pub(super) fn is_healed(&self) -> bool {
        self.with_state(|state| state.healed)
    }

    fn with_state<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.0.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn is_partitioned(&self) -> bool {
        self.with_state(|state| state.partitioned)
    }

    fn plan_delivery(&self) -> DeliveryPlan {
        let scenario = &self.0.scenario;
        self.with_state(|state| {
            let rng = &mut state.rng;
            let delay = if state.healed { scenario.small_delay() } else { scenario.max_delay };
            let (request_delay, response_delay) = (rng.duration_up_to(delay), rng.duration_up_to(delay));
            let mut plan = DeliveryPlan { request_delay, response_delay, ..DeliveryPlan::default() };
            if state.healed {
                return plan;
            }
            plan.hangs_on_loss = rng.percent(50);
            plan.rejected = rng.percent(scenario.rejected_percent);
            let lost = rng.percent(scenario.lost_percent);
            plan.lose_request = lost && rng.percent(50);
            plan.lose_response = lost && !plan.lose_request;
            if rng.percent(scenario.late_percent) {
                plan.late_by = Some(rng.duration_up_to(scenario.max_lateness));
            }
            if rng.percent(scenario.duplicated_percent) {
                plan.duplicate_after = Some(rng.duration_up_to(scenario.max_lateness));
            }
            plan
        })
    }

    /// Carries one request to the store and its response back.
    async fn send<T: Send + 'static>(
        &self,
        request: impl Fn(&Oracle) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let plan = self.plan_delivery();
        let (reply, response) = oneshot::channel();
        let network = self.clone();

        tokio::spawn(async move {
            let oracle = &*network.0.oracle;
            sleep(plan.request_delay).await;
            let lost = |reply: oneshot::Sender<_>| {
                if plan.hangs_on_loss {
                    return;
                }
                let _ = reply.send(Err(StoreError::unknown("the connection broke")));
            };

            if let Some(late) = plan.late_by {
                lost(reply);
                sleep(late).await;
                let _ = request(oracle);
            } else if plan.lose_request || network.is_partitioned() {
                sleep(plan.response_delay).await;
                lost(reply);
            } else if plan.rejected {
                let _ = reply.send(Err(StoreError::refused("not now")));
            } else {
                let result = request(oracle);
                sleep(plan.response_delay).await;
                if plan.lose_response || network.is_partitioned() {
                    lost(reply);
                } else {
                    let _ = reply.send(result);
                }
                if let Some(delay) = plan.duplicate_after {
                    sleep(delay).await;
                    let _ = request(oracle);
                }
            }
        });

        match response.await {
            Ok(response) => response,
            Err(_) => std::future::pending().await,
        }
    }
}

impl Store for Network {
    fn info(&self) -> StoreInfo {
        let mut info = StoreInfo::new("simulated");
        info.ttl_range = self.0.oracle.store().info().ttl_range;
        info
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::FinishCancelled => self.0.scenario.finishes_cancelled_requests,
            Feature::Waitlist => self.0.scenario.waitlist && !self.supports(Feature::Queue),
            Feature::Keep => self.0.scenario.supports_min_hold,
            Feature::Watch => self.0.scenario.wakeups,
            Feature::Queue => self.0.scenario.wakeups && self.0.scenario.queue,
            Feature::OnDemandWaitlist => self.0.scenario.on_demand && self.supports(Feature::Waitlist),
            feature => self.0.oracle.store().supports(feature),
        }
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let leases = Arc::clone(&request.leases);
        let waiting = request.waiting.filter(|_| self.supports(Feature::Queue));
        self.send(move |oracle| match (&*leases, waiting) {
            ([lease], Some(waiting)) => oracle.join(lease, waiting),
            ([lease], None) => oracle.acquire(lease),
            _ => oracle.acquire_many(&leases),
        })
        .await
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        let lease = lease.clone();
        let is_on_demand = self.0.scenario.on_demand;
        self.send(move |oracle| oracle.waitlist(&lease, request, is_on_demand)).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let (op, key) = (self.0.oracle.op_of(lease), Arc::clone(&lease.key));
        self.0.history.record_renewal(op, &key, false);
        let lease = lease.clone();
        let response = self.send(move |oracle| oracle.renew(&lease)).await;
        if response.is_ok() {
            self.0.history.record_renewal(op, &key, true);
        }
        response
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        let (leases, keep) = (Arc::clone(&request.leases), request.keep);
        self.send(move |oracle| match &*leases {
            [lease] => oracle.release(lease, keep),
            _ => oracle.release_many(&leases, keep),
        })
        .await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        self.0.oracle.store().inspect(key).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.0.oracle.store().collect(retention, limit).await
    }

    /// Wakeups may be lost, or arrive as `Missed`.
    fn watch(&self) -> Option<Watch> {
        let network = self.clone();
        let mut inner = self.0.oracle.store().watch().filter(|_| self.0.scenario.wakeups)?;
        let (mut queue_grants, watch_id) = self.0.oracle.subscribe();

        let watch = Watch::new(move |cx| {
            loop {
                let mut next = queue_grants.poll_recv(cx);
                if !matches!(next, Poll::Ready(Some(_))) {
                    next = std::pin::pin!(inner.next()).poll(cx);
                }
                let Poll::Ready(Some(wake)) = next else { return next };
                if matches!(wake, Wake::Wanted(_))
                    && network.0.scenario.bug == Some(InjectedBug::LosesAnnouncements)
                {
                    continue;
                }

                let is_fault_free = network.0.scenario.is_fault_free();
                match network.with_state(|state| state.rng.below(10)) {
                    _ if network.0.scenario.exact_wakeups => return Poll::Ready(Some(wake)),
                    0 | 1 if !is_fault_free => {}
                    2 => return Poll::Ready(Some(Wake::Missed)),
                    _ => return Poll::Ready(Some(wake)),
                }
            }
        });

        Some(watch.numbered(watch_id))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.0.oracle.store().audit().await
    }

    async fn list(&self, request: ListRequest<'_>) -> Result<Vec<Record>, StoreError> {
        self.0.oracle.store().list(request).await
    }

    async fn administer(&self, key: &str, action: AdminAction) -> Result<Option<Administered>, StoreError> {
        let AdminAction::ForceRelease(token) = action else { return Ok(None) };
        let key: Arc<str> = key.into();
        Ok(Some(Administered::Forced(self.send(move |oracle| oracle.force_release(&key, token)).await?)))
    }
}
