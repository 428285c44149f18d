//! A claim is a lease that a call may hold. It is created before the first request, and dropping it releases whatever
//! the store has granted, so cancellation at any await point leaves nothing held. Dropping never blocks.

mod release;

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::inner::LockerInner;
use crate::error::Locked;
use crate::held::validity::Outstanding;
use crate::held::{Grant, HandoffBudget, HeldState, HoldParams};
use crate::lease::{Lease, Turn};
use crate::lock::state::retry::{AttemptOutcome, Retry, WakeupKind};
use crate::lock::state::table::{Offer, OfferExpired};
use crate::time::Moment;

pub(crate) struct Claim {
    shared: Arc<LockerInner>,
    leases: Arc<[Lease]>,
    locked: Locked,
    outstanding: Outstanding,
    /// The send time of the last attempt that found the key held.
    last_held_at: Moment,
    /// The hold that used this lease, kept until the store responds to the release.
    ended_hold: Option<Arc<HeldState>>,
    /// A `once_per` lease whose release reopens its window: no body has started, or a provisional run has failed. Otherwise
    /// this stays false even after the release, because a failover may bring the lease back.
    is_unused: bool,
    /// A release has been sent, so later ones may find the lease gone because of it.
    release_sent: bool,
    /// Dropping has nothing to release, because the lease is gone or something else is responsible for it.
    is_done: bool,
}

impl Claim {
    /// Registers a lease that a task is about to request. A queue grant notifies `wake`.
    pub(crate) fn new(
        shared: &Arc<LockerInner>,
        leases: Arc<[Lease]>,
        locked: &Locked,
        wake: Option<Arc<Notify>>,
    ) -> Self {
        shared.leases.add(Arc::clone(&leases), locked.clone(), wake);
        let mut claim = Self::from_parts(shared, leases, locked.clone(), Outstanding::default());
        claim.is_unused = claim.leases[0].once_per.is_some();
        claim
    }

    /// Claims the lease that `hold` has offered to the next local task.
    pub(crate) fn from_handoff(shared: &Arc<LockerInner>, hold: &HeldState) -> Self {
        let mut claim =
            Self::from_parts(shared, Arc::clone(&hold.leases), hold.name().clone(), hold.outstanding);
        claim.abandon();
        claim.is_unused = hold.is_success_unreported() && hold.owner().is_provisional();
        claim
    }

    /// Claims the lease of `hold`, which has ended, in order to release it.
    pub(crate) fn from_ended_hold(shared: &Arc<LockerInner>, hold: &Arc<HeldState>) -> Self {
        let mut claim = Self::from_handoff(shared, hold);
        claim.ended_hold = Some(Arc::clone(hold));
        claim
    }

    /// Closes `hold`, which never had a guard, and releases its lease in the background.
    pub(crate) fn cancel_hold(shared: &Arc<LockerInner>, hold: &HeldState) {
        hold.mark_closed();
        let mut claim = Self::from_handoff(shared, hold);
        claim.is_unused = claim.leases[0].once_per.is_some();
    }

    /// Claims a queue grant that no task has accepted, in order to release it.
    pub(crate) fn from_unclaimed_grant(shared: &Arc<LockerInner>, turn: Turn, locked: Locked) -> Self {
        let mut claim = Self::from_parts(shared, [turn.into_lease()].into(), locked, Outstanding::default());
        claim.abandon();
        claim
    }

    /// Releases, in the background, whatever the store has granted to a withdrawn request.
    pub(crate) fn withdraw(shared: &Arc<LockerInner>, leases: Arc<[Lease]>, locked: Locked) {
        let mut claim = Self::from_parts(shared, leases, locked, Outstanding::default());
        claim.abandon();
        claim.is_unused = claim.leases[0].once_per.is_some();
    }

    fn from_parts(
        shared: &Arc<LockerInner>,
        leases: Arc<[Lease]>,
        locked: Locked,
        outstanding: Outstanding,
    ) -> Self {
        let (shared, held_at) = (Arc::clone(shared), Moment::default());
        Self {
            shared,
            leases,
            locked,
            outstanding,
            last_held_at: held_at,
            ended_hold: None,
            is_unused: false,
            release_sent: false,
            is_done: false,
        }
    }

    pub(crate) fn leases(&self) -> &[Lease] {
        &self.leases
    }

    /// Whether the store cannot be holding anything for this owner, so that a new owner may replace it.
    pub(crate) fn is_idle(&self) -> bool {
        self.outstanding.is_clear()
    }

    /// Whether a request that got no response, or an entry in the store's queue, may hold a lease at `now`.
    pub(crate) fn may_be_granted(&self, now: Moment) -> bool {
        self.outstanding.pending_until(now).is_some()
    }

    /// Whether a grant that no body has used may occupy a `once_per` window.
    pub(crate) fn may_waste_window(&self) -> bool {
        self.is_unused && !self.is_idle()
    }

    /// Whether the lease request reserves at least `tokens` fencing tokens.
    pub(crate) fn has_tokens(&self, tokens: u16) -> bool {
        self.leases[0].tokens >= tokens
    }

    /// Sets the [rank](Lease::rank) of each key, by its index, for the next attempts.
    pub(crate) fn set_ranks(&mut self, rank: impl Fn(usize) -> u8) {
        for (index, lease) in Arc::make_mut(&mut self.leases).iter_mut().enumerate() {
            lease.rank = rank(index);
        }
    }

    /// Records that an attempt is about to be sent.
    pub(crate) fn on_send(&mut self, sent: Moment) {
        self.outstanding.on_send(expires_at(sent, &self.leases[0]));
    }

    /// Records the outcome of the attempt that was sent at `sent`. `was_rejected` means that it certainly had no
    /// effect. `entry_ttl` is how long the store keeps the waiter in its queue.
    pub(crate) fn on_response(
        &mut self,
        outcome: AttemptOutcome,
        was_rejected: bool,
        sent: Moment,
        entry_ttl: Duration,
    ) {
        let lease = &self.leases[0];
        match outcome {
            AttemptOutcome::Granted { remaining } => {
                let now = self.shared.env.now();
                self.outstanding.on_granted(
                    expires_at(now, lease),
                    lease.ttl.saturating_sub(remaining),
                    now.since(sent),
                );
            }
            AttemptOutcome::Held { wakeup: WakeupKind::QueueGrant, .. } => {
                self.outstanding.on_held(Some(expires_at(sent + entry_ttl, lease)));
                self.last_held_at = sent;
            }
            AttemptOutcome::Held { .. } if entry_ttl.is_zero() => {
                self.outstanding.on_held(None);
                self.last_held_at = sent;
            }
            AttemptOutcome::Held { .. } | AttemptOutcome::Spent => self.outstanding.on_held(None),
            AttemptOutcome::Failed { .. } if was_rejected => self.outstanding.on_rejected(),
            AttemptOutcome::Failed { .. } => self.outstanding.on_timeout(),
        }
    }

    /// Whether this owner is in the store's queue.
    pub(crate) fn is_queued(&self) -> bool {
        self.outstanding.is_confirmed()
    }

    /// Whether the store's queue has granted the lease, even if that offer has since expired.
    pub(crate) fn has_offer(&self) -> bool {
        self.shared.leases.has_left_requested_stage(self.leases[0].owner)
    }

    /// Takes the queue grant, if enough of its lease remains at `now`. Otherwise the caller must send another attempt.
    pub(crate) fn take_queue_grant(
        &mut self,
        retry: &Retry,
        now: Moment,
    ) -> Result<Option<Grant>, OfferExpired> {
        if !self.has_offer() {
            return Ok(None);
        }
        let (shared, lease) = (&self.shared, &self.leases[0]);
        let Some(Offer::QueueGrant(turn)) = shared.leases.accept_grant(lease.owner)? else { return Ok(None) };
        // A grant for a request older than the last "held" response had already ended when the store sent that
        // response.
        let is_stale = turn.asked < self.last_held_at;
        if !is_stale {
            self.outstanding.on_queue_grant(expires_at(now, lease), expires_at(turn.asked, lease));
        }
        let validity =
            retry.validity_of_queue_grant(turn.asked, now, shared.env.random()).filter(|_| !is_stale);
        let Some(validity) = validity else {
            shared.leases.decline_offer(lease.owner);
            return Ok(None);
        };
        if turn.others_wait {
            shared.contention.record_remote_waiter(turn.key, now);
        }
        let handoff_budget = HandoffBudget::for_grant(&self.leases, &[turn.token], now);
        Ok(Some(Grant { tokens: vec![turn.token], validity, handoff_budget }))
    }

    /// Accepts the granted lease, so that it is not released as an expired offer.
    pub(crate) fn accept(&self) -> Result<(), OfferExpired> {
        self.shared.leases.accept_grant(self.leases[0].owner).map(drop)
    }

    /// Starts a hold under this lease.
    pub(crate) fn into_hold(
        mut self,
        grant: Grant,
        names: Vec<Locked>,
        call_site: &'static Location<'static>,
        min_hold: Option<Duration>,
    ) -> Arc<HeldState> {
        self.is_done = true;
        let LockerInner { store, env, leases, .. } = &*self.shared;
        let params =
            HoldParams { store: Arc::clone(store), env: Arc::clone(env), call_site, names, min_hold };
        let hold = Arc::new(HeldState::new(params, Arc::clone(&self.leases), self.outstanding, grant));
        let now = env.now();
        leases.start_hold(&hold, hold.next_check_at(now).unwrap_or(now));
        hold
    }

    /// Records that the lease is no longer used or renewed.
    fn abandon(&mut self) {
        self.outstanding.on_abandoned(expires_at(self.shared.env.now(), &self.leases[0]));
    }
}

/// When a lease granted at `sent` and never renewed becomes available to others, including the lock delay.
fn expires_at(sent: Moment, lease: &Lease) -> Moment {
    sent + lease.ttl + lease.lock_delay
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.is_done || self.shared.env.is_forked() {
            return;
        }
        self.outstanding.on_timeout();
        let may_hold = !self.outstanding.is_clear();
        if self.ended_hold.is_none() && !self.shared.leases.abandon_request(self.leases[0].owner, may_hold) {
            return;
        }
        if !may_hold {
            // The store's queue has granted it meanwhile.
            self.abandon();
        }
        let (shared, leases, locked) = (&self.shared, Arc::clone(&self.leases), self.locked.clone());
        let mut claim = Self::from_parts(shared, leases, locked, self.outstanding);
        (claim.ended_hold, claim.release_sent, claim.is_done) =
            (self.ended_hold.take(), self.release_sent, true);
        claim.is_unused = self.is_unused;
        shared.env.spawn(Box::pin(claim.release_until_clear()));
    }
}
