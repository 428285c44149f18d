//! A lease that we may hold. Create it before the first request: dropping it releases whatever the store has granted by
//! then. So a future that is dropped at any await leaves nothing held. Dropping never blocks.

mod release;

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::shared::Shared;
use crate::error::Locked;
use crate::held::validity::Cleanup;
use crate::held::{Grant, HandoffBudget, HeldState, Origin};
use crate::lease::{Lease, Turn};
use crate::lock::state::retry::{Answer, News, Retry};
use crate::lock::state::table::{Missed, Offer};
use crate::time::Moment;

pub(crate) struct Claim {
    shared: Arc<Shared>,
    leases: Arc<[Lease]>,
    locked: Locked,
    state: Cleanup,
    /// When the last attempt was sent that the store answered with "taken".
    refused: Moment,
    /// The lock that had the lease, until the store has answered its release.
    ended: Option<Arc<HeldState>>,
    /// A `once_per` lease whose release reopens its window: no body has started, or a provisional run has failed. Otherwise
    /// this stays false even after the release, because a failover may bring the lease back.
    is_unused: bool,
    /// A release was sent. What later ones find may be its effect.
    was_released: bool,
    /// Nothing is left to do, or another part of the process does it.
    is_done: bool,
}

impl Claim {
    /// The lease that a task is about to ask for. If the task waits, a grant of the store's queue wakes it.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        leases: Arc<[Lease]>,
        locked: &Locked,
        wake: Option<Arc<Notify>>,
    ) -> Self {
        shared.leases.add(Arc::clone(&leases), locked.clone(), wake);
        let mut lease = Self::with(shared, leases, locked.clone(), Cleanup::default());
        lease.is_unused = lease.leases[0].once_per.is_some();
        lease
    }

    /// The lease that `hold` has left for the next task.
    pub(crate) fn left_by(shared: &Arc<Shared>, hold: &HeldState) -> Self {
        let mut lease = Self::with(shared, Arc::clone(&hold.leases), hold.locked().clone(), hold.state);
        lease.given_up();
        lease.is_unused = hold.has_failed() && hold.owner().is_provisional();
        lease
    }

    /// The lease of `hold`, which has ended. It is to be released.
    pub(crate) fn of_ended(shared: &Arc<Shared>, hold: &Arc<HeldState>) -> Self {
        let mut lease = Self::left_by(shared, hold);
        lease.ended = Some(Arc::clone(hold));
        lease
    }

    /// Closes `hold`, which never had a guard, and releases its lease in the background.
    pub(crate) fn cancel(shared: &Arc<Shared>, hold: &HeldState) {
        hold.close();
        let mut lease = Self::left_by(shared, hold);
        lease.is_unused = lease.leases[0].once_per.is_some();
    }

    /// A lease that the store's queue has granted, and that no task takes.
    pub(crate) fn of_nobody(shared: &Arc<Shared>, turn: Turn, locked: Locked) -> Self {
        let mut lease = Self::with(shared, [turn.into_lease()].into(), locked, Cleanup::default());
        lease.given_up();
        lease
    }

    /// Releases, in the background, whatever the store has granted to a withdrawn request.
    pub(crate) fn withdraw(shared: &Arc<Shared>, leases: Arc<[Lease]>, locked: Locked) {
        let mut lease = Self::with(shared, leases, locked, Cleanup::default());
        lease.given_up();
        lease.is_unused = lease.leases[0].once_per.is_some();
    }

    fn with(shared: &Arc<Shared>, leases: Arc<[Lease]>, locked: Locked, state: Cleanup) -> Self {
        let (shared, refused) = (Arc::clone(shared), Moment::default());
        Self {
            shared,
            leases,
            locked,
            state,
            refused,
            ended: None,
            is_unused: false,
            was_released: false,
            is_done: false,
        }
    }

    pub(crate) fn leases(&self) -> &[Lease] {
        &self.leases
    }

    /// Whether the store cannot hold anything for its owner, so that another one may replace it.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.is_clear()
    }

    /// Whether a request without a response, or a place in the store's queue, may have a lease at `now`.
    pub(crate) fn may_be_granted(&self, now: Moment) -> bool {
        self.state.left_until(now).is_some()
    }

    /// Whether a grant that no body has used may occupy a `once_per` window.
    pub(crate) fn may_waste_window(&self) -> bool {
        self.is_unused && !self.is_idle()
    }

    /// Whether a grant would have at least so many tokens.
    pub(crate) fn has_tokens(&self, tokens: u16) -> bool {
        self.leases[0].tokens >= tokens
    }

    /// An attempt is about to be sent at `sent`.
    pub(crate) fn sending(&mut self, sent: Moment) {
        self.state.asked(over_at(sent, &self.leases[0]));
    }

    /// The attempt that was sent at `sent` has this answer. `was_refused`: the store certainly did nothing. `stays` is
    /// how long it keeps a place in its queue.
    pub(crate) fn hears(&mut self, answer: Answer, was_refused: bool, sent: Moment, stays: Duration) {
        let lease = &self.leases[0];
        match answer {
            Answer::Granted { remaining } => {
                let now = self.shared.env.now();
                self.state.granted(over_at(now, lease), lease.ttl.saturating_sub(remaining), now.since(sent));
            }
            Answer::Taken { news: News::Turn, .. } => {
                self.state.taken(Some(over_at(sent + stays, lease)));
                self.refused = sent;
            }
            Answer::Taken { .. } if stays.is_zero() => {
                self.state.taken(None);
                self.refused = sent;
            }
            Answer::Taken { .. } | Answer::Spent => self.state.taken(None),
            Answer::Failed { .. } if was_refused => self.state.did_nothing(),
            Answer::Failed { .. } => self.state.not_answered(),
        }
    }

    /// Whether it waits in the store's queue.
    pub(crate) fn has_place(&self) -> bool {
        self.state.is_known()
    }

    /// Whether the store's queue has granted it, even if it has gone back since.
    pub(crate) fn has_turn(&self) -> bool {
        self.shared.leases.has_news(self.leases[0].owner)
    }

    /// The grant that the store's queue has made, if enough of the lease is left at `now`. Otherwise the caller has to
    /// ask the store again.
    pub(crate) fn take_turn(&mut self, retry: &Retry, now: Moment) -> Result<Option<Grant>, Missed> {
        if !self.has_turn() {
            return Ok(None);
        }
        let (shared, lease) = (&self.shared, &self.leases[0]);
        let Some(Offer::ByStore(turn)) = shared.leases.take(lease.owner)? else { return Ok(None) };
        // The queue sees each request, so an older grant had ended before the store said "taken".
        let is_old = turn.asked < self.refused;
        if !is_old {
            self.state.granted_by_queue(over_at(now, lease), over_at(turn.asked, lease));
        }
        let term = retry.turn(turn.asked, now, shared.env.random()).filter(|_| !is_old);
        let Some(term) = term else {
            shared.leases.asks_on(lease.owner);
            return Ok(None);
        };
        if turn.others_wait {
            shared.others.want(turn.key, now);
        }
        let relay = HandoffBudget::of(&self.leases, &[turn.token], now);
        Ok(Some(Grant { tokens: vec![turn.token], term, relay }))
    }

    /// Makes sure that the lease, which the store has granted, does not go back meanwhile.
    pub(crate) fn keep(&self) -> Result<(), Missed> {
        self.shared.leases.take(self.leases[0].owner).map(drop)
    }

    /// A lock begins under this lease.
    pub(crate) fn begin(
        mut self,
        grant: Grant,
        names: Vec<Locked>,
        place: &'static Location<'static>,
        least: Option<Duration>,
    ) -> Arc<HeldState> {
        self.is_done = true;
        let Shared { store, env, leases, .. } = &*self.shared;
        let origin = Origin { store: Arc::clone(store), env: Arc::clone(env), place, names, least };
        let hold = Arc::new(HeldState::new(origin, Arc::clone(&self.leases), self.state, grant));
        let now = env.now();
        leases.hold(&hold, hold.look_at(now).unwrap_or(now));
        hold
    }

    /// Nobody uses or renews it any more.
    fn given_up(&mut self) {
        self.state.given_up(over_at(self.shared.env.now(), &self.leases[0]));
    }
}

/// When a lease has run out, for others too, that a request sent at `sent` may get and nobody renews.
fn over_at(sent: Moment, lease: &Lease) -> Moment {
    sent + lease.ttl + lease.lock_delay
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_done || self.shared.env.is_forked() {
            return;
        }
        self.state.not_answered();
        let may_hold = !self.state.is_clear();
        if self.ended.is_none() && !self.shared.leases.give_up(self.leases[0].owner, may_hold) {
            return;
        }
        if !may_hold {
            // The store's queue has granted it meanwhile.
            self.given_up();
        }
        let (shared, leases, locked) = (&self.shared, Arc::clone(&self.leases), self.locked.clone());
        let mut lease = Self::with(shared, leases, locked, self.state);
        (lease.ended, lease.was_released, lease.is_done) = (self.ended.take(), self.was_released, true);
        lease.is_unused = self.is_unused;
        shared.env.spawn(Box::pin(lease.release_all()));
    }
}
