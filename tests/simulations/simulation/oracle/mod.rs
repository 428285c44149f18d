//! The store under test, and a model against which its responses are checked.
//!
//! Invariant: the model trusts the store's responses only as far as the contract allows.

mod model;
mod pauses;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::Forced;
use lockattr::store::custom::{
    Acquired, Lease, Owner, Released, Renewed, Store, TakenReason, Waiting, WaitlistRequest, WaitlistStatus,
    Wake, Watch,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr_runtime::store::StoreExt as _;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::clock::StoreClock;
use super::history::{History, Situation, Violation};
use super::scenario::InjectedBug;
use super::shared_leases::SharedLeases;

pub(super) use model::{ExclusiveLease, LeaseEnd};

pub(super) struct Oracle {
    store: MemoryStore,
    clock: StoreClock,
    history: Arc<History>,
    model: Mutex<Model>,
    bug: Option<InjectedBug>,
    /// The store's queue grants. The model must record them before any machine is notified.
    queue_grants: Mutex<Watch>,
}

#[derive(Default)]
struct Model {
    /// The latest exclusive lease of each key.
    exclusive: BTreeMap<Arc<str>, ExclusiveLease>,
    /// The earlier ones, oldest first.
    replaced: BTreeMap<Arc<str>, Vec<ExclusiveLease>>,
    /// The queued lease requests, each with the ID of the watch to notify of its grant.
    queued: BTreeMap<Owner, (Lease, u64)>,
    grant_senders: Vec<UnboundedSender<Wake>>,
    shares: SharedLeases,
    request_count: u64,
}

impl Oracle {
    pub(super) fn new(clock: StoreClock, history: Arc<History>, flaw: Option<InjectedBug>) -> Self {
        let store = clock.new_store();
        let queue_grants = Mutex::new(store.watch().expect("the memory store can be watched"));
        Self { store, clock, history, model: Mutex::default(), bug: flaw, queue_grants }
    }

    /// Returns the channel that delivers a machine's queue grants, and the ID of the machine's watch.
    pub(super) fn subscribe(&self) -> (UnboundedReceiver<Wake>, u64) {
        let (sender, receiver) = unbounded_channel();
        let machines = &mut self.model().grant_senders;
        machines.push(sender);
        (receiver, machines.len() as u64)
    }

    /// Records the pending queue grants, and forwards them to their machines.
    fn forward_queue_grants(&self) {
        loop {
            let next = pin!(self.queue_grants.lock().unwrap_or_else(PoisonError::into_inner).next())
                .poll(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(Some(wake)) = next else { return };
            let Wake::Granted(queue_grant) = &wake else { continue };
            let Some((lease, machine)) = self.model().queued.remove(&queue_grant.owner) else { continue };
            self.record_grant(&lease, queue_grant.token, lease.ttl);
            self.history.trace(|| format!("it is the turn of {}: {queue_grant:?}", op_of(&lease)));
            let index = usize::try_from(machine).unwrap_or_default().wrapping_sub(1);
            if let Some(machine) = self.model().grant_senders.get(index) {
                let _ = machine.send(wake);
            }
        }
    }

    pub(super) fn store(&self) -> &MemoryStore {
        &self.store
    }

    /// Called when `op` holds `key` with `token`. Records a handoff if the token was granted to another call of its
    /// process.
    pub(super) fn detect_handoff(&self, key: &str, token: u64, op: u64) {
        let now = self.clock.oracle_time();
        let Some(exclusive) = self.model().exclusive.get_mut(key).map(|exclusive| {
            let before = exclusive.clone();
            let (first, last) = exclusive.token_range;
            if exclusive.op != op && (first + 1..=last).contains(&token) {
                (exclusive.op, exclusive.token, exclusive.others_free_at) = (op, token, now);
            }
            before
        }) else {
            return;
        };
        let (first, last) = exclusive.token_range;
        if exclusive.op != op && (first..=last).contains(&token) {
            self.history.trace(|| format!("{key} passes from op {} to op {op}", exclusive.op));
            self.history.record_handoff(exclusive.op);
            if token <= exclusive.token {
                self.history.record_violation(Violation::TokenOrder, || {
                    format!("{op} got {token} after {}", exclusive.token)
                });
            }
        }
    }

    /// The call that holds this lease now, or that requested it.
    pub(super) fn op_of(&self, lease: &Lease) -> u64 {
        let exclusive = self.exclusive_lease(&lease.key).filter(|exclusive| exclusive.owner == lease.owner);
        exclusive.map_or_else(|| op_of(lease), |exclusive| exclusive.op)
    }

    pub(super) fn join(&self, lease: &Lease, waiting: Waiting) -> Result<Acquired, StoreError> {
        if self.bug.is_some() {
            return self.acquire(lease);
        }
        // All queue grants go to the oracle's watch first. A waiter without a watch cannot be notified, so it gets
        // none.
        let watch_id = match waiting.watch {
            0 => 0,
            _ => self.queue_grants.lock().unwrap_or_else(PoisonError::into_inner).number(),
        };
        let response =
            expect_ready(self.store.join(lease, Waiting::new(watch_id, waiting.asked, waiting.stays)));
        match response {
            Ok(Acquired::Granted { token, remaining, .. }) => self.record_grant(lease, token, remaining),
            Ok(Acquired::Taken { queued: true, .. }) => {
                self.model().queued.insert(lease.owner, (lease.clone(), waiting.watch));
            }
            _ => {}
        }
        self.record_request(|| format!("join {} for {}: {response:?}", lease.key, op_of(lease)));
        response
    }

    pub(super) fn waitlist(
        &self,
        lease: &Lease,
        request: WaitlistRequest,
        is_on_demand: bool,
    ) -> Result<WaitlistStatus, StoreError> {
        let status = if is_on_demand {
            Ok(self.store.on_demand_waitlist(lease, request))
        } else {
            expect_ready(self.store.waitlist(lease, request))
        };
        self.record_request(|| format!("waitlist of {} for {}: {status:?}", lease.key, op_of(lease)));
        status
    }

    pub(super) fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        let is_shared =
            || self.model().shares.occupying(&lease.key, self.clock.oracle_time()).next().is_some();
        if self.bug == Some(InjectedBug::GrantsHeldKey)
            && (self.exclusive_lease(&lease.key).is_some_and(|p| p.owner != lease.owner) || is_shared())
        {
            self.free_ignoring_owner(&lease.key);
        }

        let mut request = lease.clone();
        if self.bug == Some(InjectedBug::AcquireIgnoresOwner) {
            request.owner = Owner::random();
        }
        if self.bug == Some(InjectedBug::IgnoresWindows) {
            request.once_per = None;
        }

        let mut response = if self.should_falsify_response() {
            Ok(Acquired::taken(lease.ttl, Some(Arc::clone(&lease.holder)), TakenReason::Busy))
        } else {
            expect_ready(self.store.acquire_one(&request))
        };
        if self.bug == Some(InjectedBug::TokensRestart)
            && let Ok(Acquired::Granted { token, .. }) = &mut response
        {
            *token = FencingToken::new(self.request_count() % 7);
        }

        if let Ok(Acquired::Granted { token, remaining, .. }) = response {
            self.record_grant(lease, token, remaining);
        }
        self.record_request(|| format!("acquire {} for {}: {response:?}", lease.key, op_of(lease)));
        response
    }

    pub(super) fn acquire_many(&self, leases: &[Lease]) -> Result<Acquired, StoreError> {
        let response = expect_ready(self.store.acquire_many(leases));
        match &response {
            Ok(granted @ Acquired::Granted { remaining, .. }) => {
                for (lease, token) in leases.iter().zip(granted.tokens()) {
                    self.record_grant(lease, token, *remaining);
                }
            }
            // The store has released what an earlier attempt of the same owner held.
            Ok(Acquired::Taken { .. } | Acquired::Spent) => {
                for lease in leases {
                    self.record_release(lease, None, LeaseEnd::RolledBack);
                }
                self.forward_queue_grants();
            }
            _ => {}
        }
        self.record_request(|| {
            format!("acquire {} keys for {}: {response:?}", leases.len(), op_of(&leases[0]))
        });
        response
    }

    pub(super) fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let mut response = expect_ready(self.store.renew(lease));
        if self.bug == Some(InjectedBug::RenewIgnoresOwner) {
            response = Ok(Renewed::Renewed { remaining: lease.ttl });
        } else if self.should_falsify_response() {
            response = Ok(Renewed::Lost);
        }
        let now = self.clock.oracle_time();
        match response {
            Ok(Renewed::Renewed { remaining }) => {
                self.extend(lease, now + remaining);
            }
            Ok(Renewed::Lost) => self.history.record_lost_response(self.op_of(lease)),
            _ => {}
        }
        self.record_request(|| format!("renew {} for {}: {response:?}", lease.key, self.op_of(lease)));
        response
    }

    pub(super) fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        let exclusive = self.exclusive_lease(&lease.key).filter(|last| last.owner == lease.owner);
        // A minimum hold can stand in for settling.
        let lasts = |granted_at: Duration| {
            let kept = keep.map(|keep| (granted_at + keep).saturating_sub(self.clock.oracle_time()));
            lease.settles_for.or(kept).unwrap_or_default()
        };
        if let Some(exclusive) = exclusive.filter(|exclusive| exclusive.end.is_none()) {
            self.history.check_release(
                exclusive.op,
                &lease.key,
                exclusive.token,
                lasts(exclusive.granted_at),
            );
        }

        let share = self.model().shares.holder(lease);
        if let Some((op, token, granted_at)) = share {
            self.history.check_release(op, &lease.key, token, lasts(granted_at));
        }

        if self.bug == Some(InjectedBug::ReleaseIgnoresOwner) {
            self.free_ignoring_owner(&lease.key);
        }
        let kept = keep.filter(|_| self.bug != Some(InjectedBug::IgnoresMinHold));
        let mut request = lease.clone();
        request.is_unused &= self.bug != Some(InjectedBug::KeepsUnusedWindows);
        request.is_success &= self.bug != Some(InjectedBug::IgnoresLateSuccess);
        let is_lost = self.bug == Some(InjectedBug::LosesLateReleases)
            && self
                .exclusive_lease(&lease.key)
                .is_some_and(|last| last.expires_at <= self.clock.oracle_time());

        let response = if is_lost {
            Ok(Released::NotHeld)
        } else {
            expect_ready(self.store.release_one(&request, kept))
        };
        match response {
            Ok(Released::Released) if let Some(time) = lease.settles_for => self.shorten(lease, time),
            Ok(Released::Released) => {
                self.record_release(lease, keep, LeaseEnd::Released);
                self.forward_queue_grants();
            }
            Ok(_) => self.history.record_lost_response(self.op_of(lease)),
            Err(_) => {}
        }

        self.record_request(|| {
            let (op, settles) = (self.op_of(lease), lease.settles_for);
            format!("release {} for {op}, keep {keep:?}, settles {settles:?}: {response:?}", lease.key)
        });
        response
    }

    pub(super) fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Released, StoreError> {
        leases.iter().try_fold(Released::Released, |worst, lease| Ok(worst.max(self.release(lease, keep)?)))
    }

    pub(super) fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let response = expect_ready(self.store.force_release(key, token));
        // Even after a pause has ended, this would erase the last run's outcome.
        if self.exclusive_lease(key).is_some_and(|last| last.paused_until.is_some()) {
            self.history.record_situation(Situation::ForcedReleaseOfPause);
            if matches!(response, Ok(Forced::Released)) {
                self.history.record_violation(Violation::UnexpectedOutcome, || {
                    format!("the pause of {key} was broken")
                });
            }
        }

        if matches!(response, Ok(Forced::Released)) {
            let now = self.clock.oracle_time();
            let shared_by = self.model().shares.record_forced_release(key, now);
            for op in &shared_by {
                self.history.record_forced_release(*op);
            }
            if let Some(exclusive) = self.model().exclusive.get_mut(key).filter(|_| shared_by.is_empty()) {
                exclusive.end = Some(LeaseEnd::Forced);
                exclusive.expires_at = now;
                exclusive.free_at = now;
                self.history.record_forced_release(exclusive.op);
            }
        }
        self.record_request(|| format!("force {key} {token}: {response:?}"));
        response
    }

    /// Deletes every record.
    pub(super) fn forget_all(&self) {
        self.store.forget_all();
        self.history.trace(|| "the store forgets everything".to_owned());
    }

    fn should_falsify_response(&self) -> bool {
        // In pairs, because a waiter polls too often for one false response to leave a key idle.
        self.bug == Some(InjectedBug::FalseResponses) && self.request_count() % 6 < 2
    }

    /// Frees a key, whoever holds it. Only a flawed store does this.
    fn free_ignoring_owner(&self, key: &str) {
        if let Ok(Some(record)) = expect_ready(self.store.inspect(key)) {
            let _ = expect_ready(self.store.force_release(key, record.token));
        }
    }

    fn record_request(&self, text: impl FnOnce() -> String) {
        self.model().request_count += 1;
        self.history.trace(text);
    }

    fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The ID of the call that requested a lease. The actors make it the key's template, which is the default label.
fn op_of(lease: &Lease) -> u64 {
    lease.holder.label.split(' ').next().and_then(|label| label.parse().ok()).unwrap_or_default()
}

/// Polls a future of the memory store, which is always ready.
fn expect_ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(response) => response,
        Poll::Pending => panic!("the memory store answers at once"),
    }
}
