//! The store under test, and a model against which its responses are checked.
//!
//! Invariant: the model trusts the store's responses only as far as the contract allows.

mod book;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use lockattr::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Owner, Released, Renewed, Waiting,
};
use lockattr::store::{MemoryStore, Store, StoreError, WaitlistRequest, WaitlistStatus, Wake, Watch};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::clock::StoreClock;
use super::shares::Shares;
use super::weather::Flaw;
use super::witness::{Fault, Witness};

pub(super) use book::{End, Page};

pub(super) struct Ledger {
    store: MemoryStore,
    clock: StoreClock,
    witness: Arc<Witness>,
    book: Mutex<Book>,
    flaw: Option<Flaw>,
    /// The store's queue grants. The model must record them before any machine is notified.
    turns: Mutex<Watch>,
}

#[derive(Default)]
struct Book {
    pages: BTreeMap<Arc<str>, Page>,
    /// The queued lease requests, each with the ID of the watch to notify of its grant.
    waiting: BTreeMap<Owner, (Lease, u64)>,
    machines: Vec<UnboundedSender<Wake>>,
    shares: Shares,
    calls: u64,
}

impl Ledger {
    pub(super) fn new(clock: StoreClock, history: Arc<Witness>, flaw: Option<Flaw>) -> Self {
        let store = clock.store();
        let queue_grants = Mutex::new(store.watch().expect("the memory store can be watched"));
        Self { store, clock, witness: history, book: Mutex::default(), flaw, turns: queue_grants }
    }

    /// Returns the channel that delivers a machine's queue grants, and the ID of the machine's watch.
    pub(super) fn listen(&self) -> (UnboundedReceiver<Wake>, u64) {
        let (sender, receiver) = unbounded_channel();
        let machines = &mut self.book().machines;
        machines.push(sender);
        (receiver, machines.len() as u64)
    }

    /// Records the pending queue grants, and forwards them to their machines.
    fn take_turns(&self) {
        loop {
            let next = pin!(self.turns.lock().unwrap_or_else(PoisonError::into_inner).next())
                .poll(&mut Context::from_waker(Waker::noop()));
            let Poll::Ready(Some(wake)) = next else { return };
            let Wake::Granted(queue_grant) = &wake else { continue };
            let Some((lease, machine)) = self.book().waiting.remove(&queue_grant.owner) else { continue };
            self.granted(&lease, queue_grant.token, lease.ttl);
            self.witness.note(|| format!("it is the turn of {}: {queue_grant:?}", op_of(&lease)));
            let index = usize::try_from(machine).unwrap_or_default().wrapping_sub(1);
            if let Some(machine) = self.book().machines.get(index) {
                let _ = machine.send(wake);
            }
        }
    }

    pub(super) fn store(&self) -> &MemoryStore {
        &self.store
    }

    /// Called when `op` holds `key` with `token`. Records a handoff if the token was granted to another call of its
    /// process.
    pub(super) fn passed_on(&self, key: &str, token: u64, op: u64) {
        let now = self.clock.book();
        let Some(exclusive) = self.book().pages.get_mut(key).map(|exclusive| {
            let before = exclusive.clone();
            let (first, last) = exclusive.block;
            if exclusive.op != op && (first + 1..=last).contains(&token) {
                (exclusive.op, exclusive.token, exclusive.others_free_at) = (op, token, now);
            }
            before
        }) else {
            return;
        };
        let (first, last) = exclusive.block;
        if exclusive.op != op && (first..=last).contains(&token) {
            self.witness.note(|| format!("{key} passes from op {} to op {op}", exclusive.op));
            self.witness.passed_on(exclusive.op);
            if token <= exclusive.token {
                self.witness
                    .fault(Fault::TokenOrder, || format!("{op} got {token} after {}", exclusive.token));
            }
        }
    }

    /// The call that holds this lease now, or that requested it.
    pub(super) fn op_of(&self, lease: &Lease) -> u64 {
        let exclusive = self.page(&lease.key).filter(|exclusive| exclusive.owner == lease.owner);
        exclusive.map_or_else(|| op_of(lease), |exclusive| exclusive.op)
    }

    pub(super) fn join(&self, lease: &Lease, waiting: Waiting) -> Result<Acquired, StoreError> {
        if self.flaw.is_some() {
            return self.acquire(lease);
        }
        // All queue grants go to the oracle's watch first. A waiter without a watch cannot be notified, so it gets
        // none.
        let watch_id = match waiting.watch {
            0 => 0,
            _ => self.turns.lock().unwrap_or_else(PoisonError::into_inner).number(),
        };
        let response = now(self.store.join(lease, Waiting::new(watch_id, waiting.asked, waiting.stays)));
        match response {
            Ok(Acquired::Granted { token, remaining }) => self.granted(lease, token, remaining),
            Ok(Acquired::Taken { queued: true, .. }) => {
                self.book().waiting.insert(lease.owner, (lease.clone(), waiting.watch));
            }
            _ => {}
        }
        self.called(|| format!("join {} for {}: {response:?}", lease.key, op_of(lease)));
        response
    }

    pub(super) fn waitlist(
        &self,
        lease: &Lease,
        request: WaitlistRequest,
    ) -> Result<WaitlistStatus, StoreError> {
        let status = now(self.store.waitlist(lease, request));
        self.called(|| format!("waitlist of {} for {}: {status:?}", lease.key, op_of(lease)));
        status
    }

    pub(super) fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        let is_shared = || self.book().shares.places(&lease.key, self.clock.book()).next().is_some();
        if self.flaw == Some(Flaw::StealsLive)
            && (self.page(&lease.key).is_some_and(|p| p.owner != lease.owner) || is_shared())
        {
            self.free_whatever(&lease.key);
        }
        let mut request = lease.clone();
        if self.flaw == Some(Flaw::ForgetsOwner) {
            request.owner = Owner::random();
        }
        let mut response = if self.lies() {
            Ok(Acquired::Taken {
                remaining: lease.ttl,
                holder: Some(Arc::clone(&lease.holder)),
                queued: false,
            })
        } else {
            now(self.store.acquire(&request))
        };
        if self.flaw == Some(Flaw::CountsFromOne)
            && let Ok(Acquired::Granted { token, .. }) = &mut response
        {
            *token = FencingToken::new(self.calls() % 7);
        }
        if let Ok(Acquired::Granted { token, remaining }) = response {
            self.granted(lease, token, remaining);
        }
        self.called(|| format!("acquire {} for {}: {response:?}", lease.key, op_of(lease)));
        response
    }

    pub(super) fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let response = now(self.store.acquire_many(leases));
        match &response {
            Ok(AcquiredMany::Granted { tokens, remaining }) => {
                for (lease, token) in leases.iter().zip(tokens) {
                    self.granted(lease, *token, *remaining);
                }
            }
            // The store has released what an earlier attempt of the same owner held.
            Ok(AcquiredMany::Taken { .. } | AcquiredMany::Spent { .. }) => {
                for lease in leases {
                    self.ended(lease, None);
                }
                self.take_turns();
            }
            _ => {}
        }
        self.called(|| format!("acquire {} keys for {}: {response:?}", leases.len(), op_of(&leases[0])));
        response
    }

    pub(super) fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        let mut response = now(self.store.renew(lease));
        if self.flaw == Some(Flaw::RenewsForeign) {
            response = Ok(Renewed::Renewed { remaining: lease.ttl });
        } else if self.lies() {
            response = Ok(Renewed::Lost);
        }
        let now = self.clock.book();
        match response {
            Ok(Renewed::Renewed { remaining }) => {
                self.extend(lease, now + remaining);
            }
            Ok(Renewed::Lost) => self.witness.store_said_lost(self.op_of(lease)),
            _ => {}
        }
        self.called(|| format!("renew {} for {}: {response:?}", lease.key, self.op_of(lease)));
        response
    }

    pub(super) fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        if let Some(exclusive) = self.page(&lease.key)
            && exclusive.owner == lease.owner
            && exclusive.end.is_none()
        {
            self.witness.releasing(exclusive.op, &lease.key, exclusive.token);
        }
        let share = self.book().shares.holder(lease);
        if let Some((op, token)) = share {
            self.witness.releasing(op, &lease.key, token);
        }
        if self.flaw == Some(Flaw::FreesForeign) {
            self.free_whatever(&lease.key);
        }
        let kept = keep.filter(|_| self.flaw != Some(Flaw::ForgetsKeep));
        let response = now(self.store.release(lease, kept));
        match response {
            Ok(Released::Released) => {
                self.ended(lease, keep);
                self.take_turns();
            }
            Ok(_) => self.witness.store_said_lost(self.op_of(lease)),
            Err(_) => {}
        }
        self.called(|| {
            format!("release {} for {}, keep {keep:?}: {response:?}", lease.key, self.op_of(lease))
        });
        response
    }

    pub(super) fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        leases.iter().map(|lease| self.release(lease, keep)).collect()
    }

    pub(super) fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        let response = now(self.store.force_release(key, token));
        if matches!(response, Ok(Forced::Released)) {
            let now = self.clock.book();
            let shared_by = self.book().shares.forced(key, now);
            for op in &shared_by {
                self.witness.forced(*op);
            }
            if let Some(exclusive) = self.book().pages.get_mut(key).filter(|_| shared_by.is_empty()) {
                exclusive.end = Some(End::Forced);
                exclusive.until = now;
                exclusive.free_at = now;
                self.witness.forced(exclusive.op);
            }
        }
        self.called(|| format!("force {key} {token}: {response:?}"));
        response
    }

    /// Deletes every record.
    pub(super) fn forget_all(&self) {
        self.store.forget_all();
        self.witness.note(|| "the store forgets everything".to_owned());
    }

    fn lies(&self) -> bool {
        self.flaw == Some(Flaw::Lies) && self.calls().is_multiple_of(3)
    }

    /// Frees a key, whoever holds it. Only a flawed store does this.
    fn free_whatever(&self, key: &str) {
        if let Ok(Some(record)) = now(self.store.inspect(key)) {
            let _ = now(self.store.force_release(key, record.token));
        }
    }

    fn called(&self, text: impl FnOnce() -> String) {
        self.book().calls += 1;
        self.witness.note(text);
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.book.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The ID of the call that requested a lease. The actors write it into the label.
fn op_of(lease: &Lease) -> u64 {
    lease.holder.label.parse().unwrap_or_default()
}

/// Polls a future of the memory store, which is always ready.
fn now<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(response) => response,
        Poll::Pending => panic!("the memory store answers at once"),
    }
}
