//! The state that the guard, the body and the keeper share about one held lock.
//!
//! Invariant: the step that ends a lock's term notifies every task that waits for that.

use std::fmt;
use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;

use super::guards::Guards;
use super::validity::{Cleanup, Due, Standing, Validity};
use crate::error::{LockError, Locked, LossCause, StoreError};
use crate::lease::{FencingToken, Lease, Owner};
use crate::observe;
use crate::rt::env::Env;
use crate::rt::future::Boxed;
use crate::rt::sync::Mutex;
use crate::store::contract::erased::ErasedStore;
use crate::time::Moment;

/// One acquisition from its grant to its end. Several keys are one hold: if one of them is lost, all are.
pub(crate) struct HeldState {
    /// The store that has the record.
    pub(crate) store: Arc<dyn ErasedStore>,
    /// Where the caller requested the lock.
    pub(crate) place: &'static Location<'static>,
    /// How long the key stays taken at least, even if the lock is released sooner.
    least: Option<Duration>,
    /// Set while a run with `rerun_failed` has not reported its success.
    pub(crate) awaits_success: AtomicBool,
    pub(crate) names: Vec<Locked>,
    pub(crate) leases: Arc<[Lease]>,
    /// What else the store may hold for the owner: earlier requests may still arrive.
    pub(crate) state: Cleanup,
    pub(crate) tokens: Vec<FencingToken>,
    pub(crate) relay: Option<HandoffBudget>,
    term: Mutex<Validity>,
    pub(crate) env: Env,
    /// Locked while a renewal is on its way. That has to end before the release is sent.
    pub(crate) renewing: tokio::sync::Mutex<()>,
    pub(crate) guards: Guards,
    pub(super) ended: Notify,
    /// A transaction may have pinned the lease, which must then not be passed on.
    pub(crate) pinned: AtomicBool,
    is_kept: Mutex<Option<IsKept>>,
    /// The last error since the last successful renewal.
    pub(crate) renewal_error: Mutex<Option<Arc<StoreError>>>,
}

/// Asks a store whether a transaction of the application still keeps these leases from everybody else.
pub(crate) type IsKept = Arc<dyn Fn(Arc<[Lease]>) -> Boxed<'static, Result<bool, StoreError>> + Send + Sync>;

/// What a request decides about its hold.
pub(crate) struct Origin {
    pub(crate) store: Arc<dyn ErasedStore>,
    pub(crate) env: Env,
    pub(crate) place: &'static Location<'static>,
    pub(crate) names: Vec<Locked>,
    pub(crate) least: Option<Duration>,
}

/// What a hold begins with, from the store or from the task that had the lease before.
pub(crate) struct Grant {
    pub(crate) tokens: Vec<FencingToken>,
    pub(crate) term: Validity,
    /// How far the lease may be passed on to other tasks of this process; `None` if not at all.
    pub(crate) relay: Option<HandoffBudget>,
}

/// How far a lease may be passed on from task to task.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandoffBudget {
    /// The token of this task.
    pub(crate) token: FencingToken,
    /// The last token of the lease's block.
    pub(crate) last: u64,
    /// When the store granted the lease.
    pub(crate) since: Moment,
    /// How many more tasks may use the lease, this one included, and until when the last may begin. `None`
    /// while no other process waits.
    pub(crate) bound: Option<(u16, Moment)>,
}

impl HeldState {
    pub(crate) fn new(origin: Origin, leases: Arc<[Lease]>, state: Cleanup, grant: Grant) -> Self {
        let Origin { store, env, place, names, least } = origin;
        let Grant { tokens, term, relay } = grant;
        observe::begins(&names[0], store.name(), term.entered());
        Self {
            store,
            place,
            least,
            awaits_success: AtomicBool::new(false),
            names,
            leases,
            state,
            tokens,
            relay,
            term: Mutex::new(term),
            env,
            renewing: tokio::sync::Mutex::default(),
            guards: Guards::default(),
            ended: Notify::new(),
            pinned: AtomicBool::new(false),
            is_kept: Mutex::default(),
            renewal_error: Mutex::default(),
        }
    }

    /// Whether the run counts as failed if it ends now.
    pub(crate) fn has_failed(&self) -> bool {
        self.awaits_success.load(Ordering::Acquire)
    }

    /// The minimum hold that applies if the run ends now.
    pub(crate) fn min_hold(&self) -> Option<Duration> {
        self.least.filter(|_| !self.has_failed())
    }

    /// The owner of its leases.
    pub(crate) fn owner(&self) -> Owner {
        self.leases[0].owner
    }

    /// Does one step of the term. If that ends the lock, every waiting task is notified.
    pub(crate) fn step<T>(&self, step: impl FnOnce(&mut Validity) -> T) -> T {
        let (done, before, after) = {
            let mut term = self.term();
            let before = term.standing();
            (step(&mut term), before, term.standing())
        };
        if after != before {
            let _told = TellsWaiters(self);
            observe::ends(self.locked(), self.store.name(), || (self.entered(), self.env.now()));
            if let Standing::Lost(cause) = after {
                self.tell_lost(cause);
            }
        }
        done
    }

    /// The lock is lost, for a reason that is known now.
    pub(crate) fn lose(&self, cause: LossCause) {
        let now = self.env.now();
        self.step(|term| term.lose(cause, now));
    }

    /// Reports that the lock is lost.
    pub(crate) fn tell_lost(&self, cause: LossCause) {
        observe::lost(self.locked(), &*self.store, cause, self.stood_still(), self.guards.are_gone());
        if cause == LossCause::NotOurs {
            let leases = self.last_tokens().map(|(lease, last)| (lease.clone(), last)).collect();
            let why = observe::why::tell(Arc::clone(&self.store), self.locked().clone(), leases);
            self.env.spawn(Box::pin(why));
        }
    }

    /// Whether the lease cannot have run out by itself yet.
    pub(crate) fn lasts(&self) -> bool {
        self.env.now() < self.step(|term| term.stop_at())
    }

    /// How long ago it was entered.
    pub(crate) fn held_for(&self) -> Duration {
        if self.env.is_forked() {
            // Perhaps a thread had locked the term, and is not here to unlock it.
            return Duration::ZERO;
        }
        self.env.now().since(self.entered())
    }

    pub(crate) fn entered(&self) -> Moment {
        self.term().entered()
    }

    fn term(&self) -> MutexGuard<'_, Validity> {
        // Every step leaves the term in order, so a panic in another thread does no harm.
        self.term.lock()
    }

    /// The lock's name: its first key.
    pub(crate) fn locked(&self) -> &Locked {
        &self.names[0]
    }

    /// How the lock stands now.
    pub(crate) fn standing(&self) -> Standing {
        if self.env.is_forked() {
            return Standing::Closed;
        }
        let now = self.env.now();
        self.step(|term| term.check(now))
    }

    /// How long after its deadline the loss of the lock was noticed, if that is so late that the process cannot have run.
    pub(crate) fn stood_still(&self) -> Option<Duration> {
        Some(self.term().noticed_after()).filter(|late| *late >= Duration::from_secs(1))
    }

    /// Waits until the lock is lost or being given back.
    pub(crate) async fn is_over(&self) {
        loop {
            let ended = self.ended.notified();
            if self.last_standing() != Standing::Held {
                return;
            }
            ended.await;
        }
    }

    /// When the keeper has to look at the lock next, as of `now`. `None` if it is lost or being given back.
    pub(crate) fn look_at(&self, now: Moment) -> Option<Moment> {
        match self.step(|term| term.due(now)) {
            Due::Renew => Some(now),
            Due::At(at) => Some(at),
            Due::Nothing => None,
        }
    }

    /// How the lock stood at the last check.
    pub(crate) fn last_standing(&self) -> Standing {
        self.term().standing()
    }

    /// Marks the lock as being given back: no renewal starts after this. Returns how the lock stood before.
    pub(crate) fn close(&self) -> Standing {
        let now = self.env.now();
        self.step(|term| term.close(now))
    }

    /// The last guard has ended, but the keeper goes on renewing the lease.
    pub(crate) fn leave_to_keeper(&self) {
        self.standing();
        self.ended.notify_waiters();
    }

    /// How the lock stands now for the code that runs under it.
    pub(crate) fn standing_for_body(&self) -> Standing {
        match self.standing() {
            Standing::Held if self.guards.are_gone() => Standing::Closed,
            standing => standing,
        }
    }

    /// A transaction of the application keeps the lease from everybody else, or may do so at any time if that is not
    /// certain. `is_kept` asks the store.
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(crate) fn pin(&self, is_kept: IsKept, is_certain: bool) {
        *self.is_kept.lock() = Some(is_kept);
        let now = self.env.now();
        self.step(|term| if is_certain { term.pinned(now) } else { term.may_be_pinned() });
    }

    /// Asks whether a transaction keeps the lease. `None` if none has pinned it.
    pub(crate) fn ask_if_kept(&self) -> Option<Boxed<'static, Result<bool, StoreError>>> {
        let is_kept = self.is_kept.lock().clone()?;
        Some(is_kept(Arc::clone(&self.leases)))
    }

    /// Until when a body may run on though the lock is lost, because a transaction keeps it from everybody else.
    /// `None` once that is over.
    pub(crate) fn runs_on_until(&self) -> Option<Moment> {
        let now = self.env.now();
        self.term().runs_on_until().filter(|until| now < *until)
    }

    /// The leases, each with the last of its tokens, which is the one in the record.
    pub(crate) fn last_tokens(&self) -> impl Iterator<Item = (&Lease, FencingToken)> {
        self.leases.iter().zip(&self.tokens).map(|(lease, token)| {
            let of_block = token.get() + u64::from(lease.tokens.max(1)) - 1;
            (lease, FencingToken::new(self.relay.map_or(of_block, |relay| relay.last)))
        })
    }

    /// A number for the store, which all clones of its locker share and no other locker has.
    pub(crate) fn store_id(&self) -> usize {
        Arc::as_ptr(&self.store).addr()
    }

    pub(crate) fn lost_error(&self, cause: LossCause) -> LockError {
        LockError::Lost {
            locked: self.locked().clone(),
            cause,
            held_for: self.held_for(),
            renewal_error: self.last_renewal_error(),
        }
    }

    pub(super) fn last_renewal_error(&self) -> Option<Arc<StoreError>> {
        // In a forked child, the mutex may be locked forever.
        if self.env.is_forked() { None } else { self.renewal_error.lock().clone() }
    }
}

/// Notifies the tasks that wait for the end of a lock when it is dropped, also by a panic in the application's log.
struct TellsWaiters<'a>(&'a HeldState);

impl Drop for TellsWaiters<'_> {
    fn drop(&mut self) {
        self.0.ended.notify_waiters();
        self.0.guards.wake_bodies();
    }
}

impl fmt::Debug for HeldState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hold").field("locked", self.locked()).finish_non_exhaustive()
    }
}
