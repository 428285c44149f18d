//! The lease table's entries, with their totals and indexes.
//!
//! Most leases end before anything reads an index, so a lease is only indexed at the next read.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use super::entry::{LeaseEntry, LeaseStage, Offer};
use super::long_offers::LongOffers;
use super::totals::LeaseTotals;
use crate::lease::Owner;
use crate::lock::state::exit_delay::ExitDelay;
use crate::rt::hash::OwnerHasher;
use crate::time::Moment;

/// A table with fewer leases than this is not worth shrinking.
const MIN_LEN_TO_SHRINK: usize = 64;

pub(super) struct Table {
    pub(super) entries: HashMap<Owner, LeaseEntry, BuildHasherDefault<OwnerHasher>>,
    /// How many releases have finished.
    pub(super) finished_releases: u64,
    pub(super) totals: LeaseTotals,
    pub(super) long_offers: LongOffers,
    /// When the renewal task's timer next fires. Only work that is due earlier needs to wake the task.
    pub(super) next_timer_at: Moment,
    /// The entries whose `is_indexed` is false.
    unindexed: HashSet<Owner, BuildHasherDefault<OwnerHasher>>,
    indexes: Indexes,
}

#[derive(Default)]
pub(super) struct Indexes {
    /// The keys being released, each with its owner.
    pub(super) releasing: BTreeSet<(Arc<str>, Owner)>,
    /// When each lease must next be checked.
    pub(super) scheduled_checks: BTreeSet<(Moment, Owner)>,
}

impl Table {
    pub(super) fn insert(&mut self, entry: LeaseEntry) {
        let owner = entry.leases[0].owner;
        self.unindexed.insert(owner);
        self.entries.insert(owner, entry);
    }

    /// Applies `change` to the entry of `owner`, if there is one, and keeps the totals and indexes correct.
    pub(super) fn update<T>(&mut self, owner: Owner, change: impl FnOnce(&mut LeaseEntry) -> T) -> Option<T> {
        let entry = self.entries.get_mut(&owner)?;
        if std::mem::take(&mut entry.is_indexed) {
            self.indexes.remove(entry);
            self.unindexed.insert(owner);
        }
        self.totals.remove(entry);
        let output = change(entry);
        self.totals.add(entry);
        Some(output)
    }

    pub(super) fn set_stage(&mut self, owner: Owner, stage: LeaseStage) {
        self.update(owner, |entry| {
            debug_assert!(entry.stage.may_become(&stage), "invalid transition of a lease");
            entry.stage = stage;
            entry.release_watch.clear();
        });
    }

    /// Moves the lease of `owner` to the `Releasing` stage, unless it is already there. Returns whether it has moved.
    pub(super) fn mark_releasing(&mut self, owner: Owner) -> bool {
        let has_moved = self.update(owner, |entry| {
            let hold = match &entry.stage {
                LeaseStage::Releasing(..) => return false,
                LeaseStage::Held(hold) => Some(Arc::clone(hold)),
                LeaseStage::Offered(offer, _) => match &**offer {
                    Offer::Handoff(hold, _) => Some(Arc::clone(hold)),
                    Offer::QueueGrant(_) => None,
                },
                LeaseStage::Requested | LeaseStage::Granted | LeaseStage::Detached => None,
            };
            entry.stage = LeaseStage::Releasing(hold, ExitDelay::register());
            true
        });
        has_moved == Some(true)
    }

    pub(super) fn remove(&mut self, owner: Owner) -> bool {
        let Some(removed) = self.entries.remove(&owner) else { return false };
        self.totals.remove(&removed);
        if removed.is_indexed {
            self.indexes.remove(&removed);
        } else {
            self.unindexed.remove(&owner);
        }
        true
    }

    /// Brings the indexes up to date, and returns them.
    pub(super) fn indexes(&mut self) -> &Indexes {
        for owner in std::mem::take(&mut self.unindexed) {
            let Some(entry) = self.entries.get_mut(&owner) else { continue };
            entry.is_indexed = true;
            self.indexes.releasing.extend(entry.releasing_keys());
            if entry.next_check_at < Moment::NEVER {
                self.indexes.scheduled_checks.insert((entry.next_check_at, owner));
            }
        }
        &self.indexes
    }

    /// Frees the memory that a burst of leases has left unused.
    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to(4 * self.entries.len().max(MIN_LEN_TO_SHRINK));
    }
}

impl Indexes {
    fn remove(&mut self, entry: &LeaseEntry) {
        for key in entry.releasing_keys() {
            self.releasing.remove(&key);
        }
        self.scheduled_checks.remove(&(entry.next_check_at, entry.leases[0].owner));
    }
}

impl Default for Table {
    fn default() -> Self {
        Self {
            entries: HashMap::default(),
            finished_releases: 0,
            totals: LeaseTotals::default(),
            long_offers: LongOffers::default(),
            next_timer_at: Moment::NEVER,
            unindexed: HashSet::default(),
            indexes: Indexes::default(),
        }
    }
}
