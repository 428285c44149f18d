//! The table of a locker's leases. Each is listed from before its first request until the store responds to its
//! release, so a shutdown sees them all.
//!
//! Invariants: a hold starts only under a lease that is in the table and is not being released. An offer that is not
//! taken in time is released. Nothing here sends a request: `engine::renewal` does the due work.

mod blocked_thread;
mod entry;
#[cfg(test)]
mod tests;
mod totals;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use uuid::Uuid;

pub(crate) use self::entry::Offer;
use self::entry::{LeaseEntry, LeaseStage};
use self::totals::LeaseTotals;
use super::exit_delay::ExitDelay;
use super::limiter::RatePerHour;
use crate::error::Locked;
use crate::held::validity::Status;
use crate::held::{Grant, HeldState};
use crate::lease::{Lease, Owner, Turn};
use crate::rt::executor;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// How long a task has to take an offered lease before it is released. The task may not be getting polled, and other
/// processes should not have to wait for it.
const OFFER_TIMEOUT: Duration = Duration::from_millis(20);
/// A locker that holds more keys than this renews each new lease at a random earlier time, so that renewals do not come
/// in bursts.
const MANY_KEYS_THRESHOLD: usize = 64;

#[derive(Default)]
pub(crate) struct LeaseTable {
    table: Mutex<Table>,
    holds_many_keys: AtomicBool,
    /// Notified when work becomes due before the renewal task would wake, and when the locker is dropped.
    pub(crate) schedule_changed: Arc<Notify>,
    /// Notified when a lease is no longer held, or has left the table.
    pub(crate) changed: Notify,
}

struct Table {
    entries: BTreeMap<Owner, LeaseEntry>,
    /// How many releases have finished.
    finished_releases: u64,
    totals: LeaseTotals,
    /// The keys being released, each with its owner.
    releasing: BTreeSet<(Arc<str>, Owner)>,
    /// When each lease must next be checked.
    scheduled_checks: BTreeSet<(Moment, Owner)>,
    /// When the renewal task's timer next fires. Only work that is due earlier needs to wake the task.
    next_timer_at: Moment,
}

/// Work that the renewal task must do for a lease.
pub(crate) enum DueWork {
    CheckHold(Arc<HeldState>),
    /// The offer was not taken in time.
    ReleaseOffer(Locked, Box<Offer>),
}

/// The offer was not taken in time, so its lease is being released.
#[derive(Debug)]
pub(crate) struct OfferExpired;

impl LeaseTable {
    /// Registers `leases`, which a task is about to request.
    pub(crate) fn add(&self, leases: Arc<[Lease]>, locked: Locked, wake: Option<Arc<Notify>>) {
        let (owner, thread) = (leases[0].owner, executor::mark_thread_as_executor());
        let stage = LeaseStage::Requested;
        let entry = LeaseEntry { leases, locked, wake, thread, stage, next_check_at: Moment::NEVER };
        self.table().entries.insert(owner, entry);
    }

    /// Offers a queue grant to the task that requested it, or returns it in `Err` if the owner is unknown. That happens
    /// when a delayed request enqueues the owner again after its task has given up.
    pub(crate) fn deliver_queue_grant(&self, turn: Turn, now: Moment) -> Result<(), Turn> {
        let mut table = self.table();
        let Some(entry) = table.entries.get(&turn.owner) else { return Err(turn) };
        // In any other stage the grant can be ignored: the lease is already in use or being released under this owner.
        if matches!(entry.stage, LeaseStage::Requested) {
            let wake = entry.wake.clone();
            self.insert_offer(&mut table, turn.owner, Offer::QueueGrant(turn), now);
            drop(table);
            wake.inspect(|wake| wake.notify_one());
        }
        Ok(())
    }

    /// Offers the lease of `hold`, which has ended, to the next local task.
    pub(crate) fn offer_to_next_task(&self, hold: &Arc<HeldState>, grant: Grant, now: Moment) {
        self.insert_offer(&mut self.table(), hold.owner(), Offer::Handoff(Arc::clone(hold), grant), now);
        self.changed.notify_waiters();
    }

    /// Whether the lease of `owner` has left the `Requested` stage, usually because the store's queue has granted it.
    /// Its task then need not wait for a response.
    pub(crate) fn has_left_requested_stage(&self, owner: Owner) -> bool {
        !matches!(self.table().entries.get(&owner), Some(LeaseEntry { stage: LeaseStage::Requested, .. }))
    }

    /// Moves the lease of `owner` to the `Granted` stage, and returns its pending offer, if any. From then on, only the
    /// caller can start the lease's release. Fails if the lease is already being released.
    pub(crate) fn accept_grant(&self, owner: Owner) -> Result<Option<Offer>, OfferExpired> {
        let mut table = self.table();
        let entry = table.entries.get_mut(&owner).ok_or(OfferExpired)?;
        match std::mem::replace(&mut entry.stage, LeaseStage::Granted) {
            LeaseStage::Requested | LeaseStage::Granted => Ok(None),
            LeaseStage::Offered(offer, _) => Ok(Some(*offer)),
            elsewhere => {
                entry.stage = elsewhere;
                Err(OfferExpired)
            }
        }
    }

    /// Returns the lease of `owner` to the `Requested` stage, because its offer was unusable.
    pub(crate) fn decline_offer(&self, owner: Owner) {
        self.table().set_stage(owner, LeaseStage::Requested);
    }

    /// Marks the lease of `hold` as held, and schedules its first check for `at`.
    pub(crate) fn start_hold(&self, hold: &Arc<HeldState>, at: Moment) {
        let mut table = self.table();
        table.set_stage(hold.owner(), LeaseStage::Held(Arc::clone(hold)));
        self.holds_many_keys.store(table.totals.held_keys > MANY_KEYS_THRESHOLD, Ordering::Relaxed);
        self.schedule_check_locked(&mut table, hold.owner(), at);
    }

    /// Schedules a check of `hold` no later than `at`.
    pub(crate) fn schedule_check(&self, hold: &HeldState, at: Moment) {
        self.schedule_check_locked(&mut self.table(), hold.owner(), at);
    }

    /// Marks the lease of `owner` as being released, so that no hold can start under it. Returns `false` if the lease
    /// was already being released, or is not in the table.
    pub(crate) fn try_mark_releasing(&self, owner: Owner) -> bool {
        let is_first = self.table().mark_releasing(owner);
        self.changed.notify_waiters();
        is_first
    }

    /// Marks the lease of `owner` as belonging to a ticket.
    pub(crate) fn mark_detached(&self, owner: Owner) {
        self.table().set_stage(owner, LeaseStage::Detached);
        self.changed.notify_waiters();
    }

    /// How many releases have finished.
    pub(crate) fn finished_release_count(&self) -> u64 {
        self.table().finished_releases
    }

    /// The owners whose leases on `key` are being released.
    pub(crate) fn owners_releasing_key(&self, key: &Arc<str>) -> Vec<Owner> {
        let first = (Arc::clone(key), Owner::from_uuid(Uuid::nil()));
        let table = self.table();
        let of_key = table.releasing.range(first..).take_while(|(other, _)| other == key);
        of_key.map(|(_, owner)| *owner).collect()
    }

    /// Whether the table still has a lease of any of `owners`.
    pub(crate) fn contains_any_owner(&self, owners: &[Owner]) -> bool {
        let table = self.table();
        owners.iter().any(|owner| table.entries.contains_key(owner))
    }

    /// Records that the task requesting the lease of `owner` is gone. Returns whether the lease must be released, which
    /// is the case if the store may have granted it (`may_hold`) or if it was offered to the task meanwhile, unless
    /// a hold has started under it.
    pub(crate) fn abandon_and_check_if_release_needed(&self, owner: Owner, may_hold: bool) -> bool {
        let mut table = self.table();
        let must_release = match table.entries.get(&owner).map(|entry| &entry.stage) {
            Some(LeaseStage::Held(_) | LeaseStage::Detached) => return false,
            // Another release has been started, but only the task knew which of its requests may still arrive.
            Some(LeaseStage::Releasing(..)) | None => return may_hold,
            Some(LeaseStage::Requested | LeaseStage::Granted) => may_hold,
            Some(LeaseStage::Offered(..)) => true,
        };
        if must_release {
            table.mark_releasing(owner);
        } else {
            table.remove(owner);
        }
        self.changed.notify_waiters();
        must_release
    }

    /// Removes the lease of `owner` after its release. Returns whether it was still in the table.
    pub(crate) fn remove_released_if_present(&self, owner: Owner) -> bool {
        let mut table = self.table();
        let existed = table.remove(owner);
        table.finished_releases += u64::from(existed);
        drop(table);
        self.changed.notify_waiters();
        existed
    }

    /// The held locks, in order of acquisition.
    pub(crate) fn active_holds(&self) -> Vec<Arc<HeldState>> {
        let mut held: Vec<_> =
            self.table().entries.values().filter_map(|entry| entry.hold().cloned()).collect();
        // A lost lock stays in the table until its guard is dropped.
        held.retain(|hold| hold.status() == Status::Held);
        held.sort_by_key(|hold| hold.acquired_at());
        held
    }

    /// Whether any lease is being released.
    pub(crate) fn has_pending_releases(&self) -> bool {
        !self.table().releasing.is_empty()
    }

    /// The owners whose leases are being released, each once per key.
    pub(crate) fn releasing_owners(&self) -> Vec<Owner> {
        self.table().releasing.iter().map(|(_, owner)| *owner).collect()
    }

    /// Whether any lease is being released for which no shutdown has waited in vain.
    pub(crate) fn has_releases_delaying_exit(&self) -> bool {
        let table = self.table();
        let mut releasing = table.releasing.iter().filter_map(|(_, owner)| table.entries.get(owner));
        releasing.any(|entry| matches!(&entry.stage, LeaseStage::Releasing(_, delay) if delay.should_wait))
    }

    /// Lets the process exit without waiting for the releases of `owners`. The releaser still retries them.
    pub(crate) fn stop_delaying_exit_for(&self, owners: &[Owner]) {
        let mut table = self.table();
        for owner in owners {
            if let Some(LeaseEntry { stage: LeaseStage::Releasing(_, delay), .. }) =
                table.entries.get_mut(owner)
            {
                delay.should_wait = false;
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table().entries.is_empty()
    }

    /// Returns the number of held leases, and the number of leases that are being acquired or released.
    pub(crate) fn count_held_and_in_transition(&self) -> (usize, usize) {
        let table = self.table();
        (table.totals.held_locks, table.entries.len() - table.totals.held_locks - table.totals.detached)
    }

    /// How many keys are held, and the rate at which they need renewals.
    pub(crate) fn held_keys_and_renewal_rate(&self) -> (usize, RatePerHour) {
        let table = self.table();
        (table.totals.held_keys, table.totals.renewal_rate)
    }

    /// Whether more than `MANY_KEYS_THRESHOLD` keys were held after the latest acquisition.
    pub(crate) fn holds_many_keys(&self) -> bool {
        self.holds_many_keys.load(Ordering::Relaxed)
    }

    /// Removes and returns the work due at `now`, and the time at which more is due.
    pub(crate) fn take_due_work_and_next_due_time(&self, now: Moment) -> (Vec<DueWork>, Moment) {
        let mut table = self.table();
        let Table { entries, releasing, scheduled_checks: due, next_timer_at, .. } = &mut *table;
        let mut todo = Vec::new();
        while let Some((at, owner)) = due.first().copied()
            && at <= now
        {
            due.pop_first();
            let Some(entry) = entries.get_mut(&owner) else { continue };
            entry.next_check_at = Moment::NEVER;
            match std::mem::replace(&mut entry.stage, LeaseStage::Granted) {
                LeaseStage::Offered(offer, until) if until <= now => {
                    entry.stage = LeaseStage::Releasing(None, ExitDelay::register());
                    releasing.extend(entry.releasing_keys());
                    todo.push(DueWork::ReleaseOffer(entry.locked.clone(), offer));
                    continue;
                }
                LeaseStage::Offered(offer, until) => {
                    // The offer has not expired: this check was scheduled before the offer was made. Check again at its
                    // deadline.
                    due.insert((until, owner));
                    (entry.stage, entry.next_check_at) = (LeaseStage::Offered(offer, until), until);
                }
                LeaseStage::Held(hold) => {
                    todo.push(DueWork::CheckHold(Arc::clone(&hold)));
                    entry.stage = LeaseStage::Held(hold);
                }
                other => entry.stage = other,
            }
        }
        *next_timer_at = due.first().map_or(Moment::NEVER, |(at, _)| *at);
        (todo, *next_timer_at)
    }

    fn insert_offer(&self, table: &mut Table, owner: Owner, offer: Offer, now: Moment) {
        let until = now + OFFER_TIMEOUT;
        table.set_stage(owner, LeaseStage::Offered(Box::new(offer), until));
        self.schedule_check_locked(table, owner, until);
    }

    fn schedule_check_locked(&self, table: &mut Table, owner: Owner, at: Moment) {
        let Table { entries, scheduled_checks: due, next_timer_at, .. } = table;
        // Only ever bring a check forward. If an earlier one is already scheduled, it will schedule the next when it
        // runs.
        if let Some(entry) = entries.get_mut(&owner).filter(|entry| at < entry.next_check_at) {
            due.remove(&(entry.next_check_at, owner));
            due.insert((at, owner));
            entry.next_check_at = at;
            if at < *next_timer_at {
                self.schedule_changed.notify_one();
            }
        }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }
}

impl Table {
    fn set_stage(&mut self, owner: Owner, stage: LeaseStage) {
        if let Some(entry) = self.entries.get_mut(&owner) {
            self.totals.remove(entry);
            for key in entry.releasing_keys() {
                self.releasing.remove(&key);
            }
            entry.stage = stage;
            self.totals.add(entry);
            self.releasing.extend(entry.releasing_keys());
        }
    }

    /// Moves the lease of `owner` to the `Releasing` stage, unless it is already there. Returns whether it has moved.
    fn mark_releasing(&mut self, owner: Owner) -> bool {
        let hold = match self.entries.get(&owner).map(|entry| &entry.stage) {
            Some(LeaseStage::Releasing(..)) | None => return false,
            Some(LeaseStage::Held(hold)) => Some(Arc::clone(hold)),
            Some(LeaseStage::Offered(offer, _)) => match &**offer {
                Offer::Handoff(hold, _) => Some(Arc::clone(hold)),
                Offer::QueueGrant(_) => None,
            },
            Some(LeaseStage::Requested | LeaseStage::Granted | LeaseStage::Detached) => None,
        };
        self.set_stage(owner, LeaseStage::Releasing(hold, ExitDelay::register()));
        true
    }

    fn remove(&mut self, owner: Owner) -> bool {
        let Some(removed) = self.entries.remove(&owner) else { return false };
        self.totals.remove(&removed);
        for key in removed.releasing_keys() {
            self.releasing.remove(&key);
        }
        self.scheduled_checks.remove(&(removed.next_check_at, owner));
        true
    }
}

impl Default for Table {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            finished_releases: 0,
            totals: LeaseTotals::default(),
            releasing: BTreeSet::new(),
            scheduled_checks: BTreeSet::new(),
            next_timer_at: Moment::NEVER,
        }
    }
}
