//! One lease in the table, and the stages of its life. ARCHITECTURE.md draws the transitions between them.

use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};

use crate::error::Locked;
use crate::held::{Grant, HeldState};
use crate::lease::{Lease, Owner, Turn};
use crate::lock::state::exit_delay::ExitDelay;
use crate::rt::executor;
use crate::time::Moment;

pub(super) struct LeaseEntry {
    pub(super) leases: Arc<[Lease]>,
    pub(super) locked: Locked,
    /// Wakes the requesting task on a queue grant. `None` if the task does not wait.
    pub(super) wake: Option<Arc<Notify>>,
    /// Applies to a queue grant.
    pub(super) offer_length: OfferLength,
    /// The thread on which the lease was requested.
    pub(super) thread: ThreadId,
    pub(super) stage: LeaseStage,
    /// Dropped when the lease leaves the `Releasing` stage. Unlike the table's `changed`, that wakes only the calls that
    /// wait for this lease. Each has its own channel, because `watch` wakes its receivers in a random order.
    pub(super) release_watch: Vec<oneshot::Sender<()>>,
    /// The time of this lease's next check, as listed in `Indexes::scheduled_checks`, or `NEVER` if none is scheduled.
    pub(super) next_check_at: Moment,
    /// Whether the table's indexes list this entry.
    pub(super) is_indexed: bool,
}

/// The stage of a lease's life, which determines who is responsible for it.
pub(super) enum LeaseStage {
    /// A task is requesting the lease. The store's queue may grant it at any time.
    Requested,
    /// The requesting task has accepted the grant, and is about to start its hold.
    Granted,
    /// The lease is waiting, until the given deadline, for a task to take it.
    Offered(Box<Offer>, Moment),
    /// The lease is held by guards, or by the keeper for the rest of its minimum hold.
    Held(Arc<HeldState>),
    /// The releaser owns the lease, until the store responds. Contains the hold whose end began the release, if any.
    Releasing(Option<Arc<HeldState>>, ExitDelay),
    /// The lease has become a ticket, is left to expire, or settles in the store. It stays in the table so that a late
    /// notification of its queue grant is ignored.
    Detached,
}

impl LeaseStage {
    /// Whether `Table::set_stage` may replace this stage with `next`.
    pub(super) fn may_become(&self, next: &Self) -> bool {
        match (self, next) {
            (Self::Requested, Self::Offered(offer, _)) => matches!(**offer, Offer::QueueGrant(_)),
            (Self::Held(_), Self::Offered(offer, _)) => matches!(**offer, Offer::Handoff(..)),
            (Self::Granted, Self::Requested | Self::Held(_))
            // The keeper may be a second sender of a lease that settles.
            | (Self::Held(_) | Self::Releasing(..) | Self::Detached, Self::Detached) => true,
            _ => false,
        }
    }
}

/// A lease that a task can take without sending a request.
pub(crate) enum Offer {
    /// A grant from the store's queue, in response to an earlier request.
    QueueGrant(Turn),
    /// A handoff from the local task that held it.
    Handoff(Arc<HeldState>, Grant),
}

/// How long a task has to take an offer before its lease is released. The task may not be getting polled, and other
/// processes should not have to wait for it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum OfferLength {
    #[default]
    Short,
    /// For a task that has missed a short offer.
    Long,
}

impl OfferLength {
    pub(super) fn end(self, start: Moment) -> Moment {
        start + Duration::from_millis(if self == Self::Short { 20 } else { 250 })
    }
}

/// Work that the renewal task must do for a lease.
pub(crate) enum DueWork {
    CheckHold(Arc<HeldState>),
    /// The offer was not taken in time.
    ReleaseOffer(Locked, Box<Offer>),
}

impl LeaseEntry {
    pub(super) fn new(leases: Arc<[Lease]>, locked: Locked) -> Self {
        Self {
            leases,
            locked,
            wake: None,
            offer_length: OfferLength::Short,
            thread: executor::mark_thread_as_executor(),
            stage: LeaseStage::Requested,
            release_watch: Vec::new(),
            next_check_at: Moment::NEVER,
            is_indexed: false,
        }
    }

    /// Performs the check that was scheduled for `now`, and returns what the renewal task must do.
    pub(super) fn take_due_work(&mut self, now: Moment) -> Option<DueWork> {
        self.next_check_at = Moment::NEVER;
        match std::mem::replace(&mut self.stage, LeaseStage::Granted) {
            LeaseStage::Offered(offer, until) if until <= now => {
                self.stage = LeaseStage::Releasing(None, ExitDelay::register());
                return Some(DueWork::ReleaseOffer(self.locked.clone(), offer));
            }
            // This check was scheduled before the offer was made. Check again at its deadline.
            stage @ LeaseStage::Offered(_, until) => {
                self.stage = stage;
                self.next_check_at = until;
            }
            stage => self.stage = stage,
        }
        self.hold().cloned().map(DueWork::CheckHold)
    }

    /// The entry's keys, each with the owner, if the entry is being released. Empty otherwise.
    pub(super) fn releasing_keys(&self) -> impl Iterator<Item = (Arc<str>, Owner)> {
        let leases = if self.is_releasing() { &*self.leases } else { &[] };
        leases.iter().map(|lease| (Arc::clone(&lease.key), lease.owner))
    }

    pub(super) fn is_releasing(&self) -> bool {
        matches!(self.stage, LeaseStage::Releasing(..))
    }

    pub(super) fn hold(&self) -> Option<&Arc<HeldState>> {
        match &self.stage {
            LeaseStage::Held(hold) => Some(hold),
            _ => None,
        }
    }
}
