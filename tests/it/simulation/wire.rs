//! The network between one machine and the store: delays, losses, duplicates and partitions.
//!
//! Invariant: a request in flight continues even if its sender is dropped.

use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use lockattr::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Record, Released, Renewed, Waiting,
};
use lockattr::store::{
    Audit, Feature, Store, StoreError, TtlRange, WaitlistRequest, WaitlistStatus, Wake, Watch,
};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::chance::Chance;
use super::ledger::Ledger;
use super::weather::Weather;
use super::witness::Witness;

/// A machine's connection to the store.
#[derive(Clone)]
pub(super) struct Wire(Arc<Line>);

struct Line {
    ledger: Arc<Ledger>,
    witness: Arc<Witness>,
    weather: Weather,
    state: Mutex<State>,
}

struct State {
    chance: Chance,
    /// The network is repaired: requests arrive, and arrive fast.
    healed: bool,
    cut: bool,
}

/// What happens to one request.
#[expect(clippy::struct_excessive_bools, reason = "the events are independent")]
#[derive(Debug, Default)]
struct Fate {
    there: Duration,
    back: Duration,
    refused: bool,
    lose_request: bool,
    lose_answer: bool,
    /// If the request or its response is lost, the caller hangs instead of getting an error.
    silent: bool,
    /// The request fails for its caller at once, and arrives after this long.
    late: Option<Duration>,
    /// The request arrives once more after this long.
    again: Option<Duration>,
}

impl Wire {
    pub(super) fn new(oracle: Arc<Ledger>, history: Arc<Witness>, scenario: Weather, rng: Chance) -> Self {
        let state = Mutex::new(State { chance: rng, healed: false, cut: false });
        Self(Arc::new(Line { ledger: oracle, witness: history, weather: scenario, state }))
    }

    pub(super) fn cut(&self, cut: bool) {
        self.with(|state| state.cut = cut);
    }

    pub(super) fn heal(&self) {
        self.with(|state| (state.healed, state.cut) = (true, false));
    }

    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.0.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn is_cut(&self) -> bool {
        self.with(|state| state.cut)
    }

    fn fate(&self) -> Fate {
        let scenario = &self.0.weather;
        self.with(|state| {
            let rng = &mut state.chance;
            let delay = if state.healed { scenario.small_delay() } else { scenario.delay };
            let (request_delay, response_delay) = (rng.up_to(delay), rng.up_to(delay));
            let mut plan = Fate { there: request_delay, back: response_delay, ..Fate::default() };
            if state.healed {
                return plan;
            }
            plan.silent = rng.percent(50);
            plan.refused = rng.percent(scenario.refused);
            let lost = rng.percent(scenario.lost);
            plan.lose_request = lost && rng.percent(50);
            plan.lose_answer = lost && !plan.lose_request;
            if rng.percent(scenario.late) {
                plan.late = Some(rng.up_to(scenario.belated));
            }
            if rng.percent(scenario.repeated) {
                plan.again = Some(rng.up_to(scenario.belated));
            }
            plan
        })
    }

    /// Carries one request to the store and its response back.
    async fn send<T: Send + 'static>(
        &self,
        request: impl Fn(&Ledger) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let plan = self.fate();
        let (reply, response) = oneshot::channel();
        let network = self.clone();
        tokio::spawn(async move {
            let oracle = &*network.0.ledger;
            sleep(plan.there).await;
            let lost = |reply: oneshot::Sender<_>| {
                if plan.silent {
                    return;
                }
                let _ = reply.send(Err(StoreError::unknown("the connection broke")));
            };
            if let Some(late) = plan.late {
                lost(reply);
                sleep(late).await;
                let _ = request(oracle);
            } else if plan.lose_request || network.is_cut() {
                sleep(plan.back).await;
                lost(reply);
            } else if plan.refused {
                let _ = reply.send(Err(StoreError::refused("not now")));
            } else {
                let result = request(oracle);
                sleep(plan.back).await;
                if plan.lose_answer || network.is_cut() {
                    lost(reply);
                } else {
                    let _ = reply.send(result);
                }
                if let Some(delay) = plan.again {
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

impl Store for Wire {
    fn name(&self) -> &'static str {
        "simulated"
    }

    fn ttl_range(&self) -> TtlRange {
        self.0.ledger.store().ttl_range()
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Keep => self.0.weather.keep,
            Feature::Watch => self.0.weather.hints,
            Feature::Queue => self.0.weather.hints && self.0.weather.queue,
            feature => self.0.ledger.store().supports(feature),
        }
    }

    async fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        let lease = lease.clone();
        self.send(move |oracle| oracle.acquire(&lease)).await
    }

    async fn join(&self, lease: &Lease, waiting: Waiting) -> Result<Acquired, StoreError> {
        if !self.supports(Feature::Queue) {
            return self.acquire(lease).await;
        }
        let lease = lease.clone();
        self.send(move |oracle| oracle.join(&lease, waiting)).await
    }

    fn has_waitlist(&self) -> bool {
        self.0.weather.waitlist && !self.supports(Feature::Queue)
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        let lease = lease.clone();
        self.send(move |oracle| oracle.waitlist(&lease, request)).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let (op, key) = (self.0.ledger.op_of(lease), Arc::clone(&lease.key));
        self.0.witness.renewing(op, &key, false);
        let lease = lease.clone();
        let response = self.send(move |oracle| oracle.renew(&lease)).await;
        if response.is_ok() {
            self.0.witness.renewing(op, &key, true);
        }
        response
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        let lease = lease.clone();
        self.send(move |oracle| oracle.release(&lease, keep)).await
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let leases: Arc<[Lease]> = leases.into();
        self.send(move |oracle| oracle.acquire_many(&leases)).await
    }

    async fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        let leases: Arc<[Lease]> = leases.into();
        self.send(move |oracle| oracle.release_many(&leases, keep)).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        self.0.ledger.store().inspect(key).await
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        self.0.ledger.store().list(prefix, after, limit).await
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let key: Arc<str> = key.into();
        self.send(move |oracle| oracle.force_release(&key, token)).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.0.ledger.store().collect(retention, limit).await
    }

    /// Wakeups may be lost, or arrive as `Missed`.
    fn watch(&self) -> Option<Watch> {
        let network = self.clone();
        let mut inner = self.0.ledger.store().watch().filter(|_| self.0.weather.hints)?;
        let (mut queue_grants, watch_id) = self.0.ledger.listen();
        let watch = Watch::new(move |cx| {
            loop {
                let mut next = queue_grants.poll_recv(cx);
                if !matches!(next, Poll::Ready(Some(_))) {
                    next = std::pin::pin!(inner.next()).poll(cx);
                }
                let Poll::Ready(Some(wake)) = next else { return next };
                let is_fault_free = network.0.weather.is_calm();
                match network.with(|state| state.chance.below(10)) {
                    0 | 1 if !is_fault_free => {}
                    2 => return Poll::Ready(Some(Wake::Missed)),
                    _ => return Poll::Ready(Some(wake)),
                }
            }
        });
        Some(watch.numbered(watch_id))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.0.ledger.store().audit().await
    }
}
