//! Finds the leases that a blocked thread may be waiting for.

use std::sync::Arc;
use std::thread::ThreadId;

use super::{LeaseEntry, LeaseStage, LeaseTable, Offer};
use crate::error::Locked;
use crate::held::HeldState;
use crate::lease::{Lease, Owner};

/// Who is releasing a lease. If a blocked thread stalls the task that is releasing it, the keeper sends the release
/// again.
pub(super) enum ReleaseState {
    /// The task that held this lock is releasing it.
    ByHolder(Arc<HeldState>),
    Repeated(Arc<HeldState>),
    Other,
}

impl LeaseTable {
    /// The holds of this locker that include any of `keys`.
    pub(crate) fn holds_on_keys(&self, keys: &[Arc<str>]) -> Vec<Arc<HeldState>> {
        self.table()
            .entries
            .values()
            .filter(|entry| entry.has_any_key(keys))
            .filter_map(LeaseEntry::hold)
            .cloned()
            .collect()
    }

    /// Withdraws the pending requests that `thread` made for any of `keys`, and returns the leases to release. As after
    /// an expired offer, their tasks retry with a new owner.
    pub(crate) fn withdraw_pending_requests(
        &self,
        thread: ThreadId,
        keys: &[Arc<str>],
    ) -> Vec<(Arc<[Lease]>, Locked)> {
        let mut table = self.table();
        let (withdrawn, wakes): (Vec<_>, Vec<_>) = table
            .entries
            .values()
            .filter(|entry| {
                entry.thread == thread
                    && matches!(entry.stage, LeaseStage::Requested)
                    && entry.has_any_key(keys)
            })
            .map(|entry| ((Arc::clone(&entry.leases), entry.locked.clone()), entry.wake.clone()))
            .unzip();
        for (leases, _) in &withdrawn {
            table.set_stage(leases[0].owner, LeaseStage::Releasing);
        }
        drop(table);
        wakes.into_iter().flatten().for_each(|wake| wake.notify_one());
        withdrawn
    }

    /// Returns the holds on any of `keys` that a task on `thread` is releasing, and records that the keeper sends those
    /// releases again.
    pub(crate) fn take_over_stalled_releases(
        &self,
        thread: ThreadId,
        keys: &[Arc<str>],
    ) -> Vec<Arc<HeldState>> {
        let mut ended = Vec::new();
        for entry in self.table().entries.values_mut().filter(|entry| entry.has_any_key(keys)) {
            if let ReleaseState::ByHolder(hold) = &entry.release
                && hold.guards.last_polling_thread() == thread
            {
                ended.push(Arc::clone(hold));
                entry.release = ReleaseState::Repeated(Arc::clone(hold));
            }
        }
        ended
    }

    /// The leases whose release the store has not confirmed: the name of each, and its hold if a task held it.
    pub(crate) fn unconfirmed_releases(&self) -> Vec<(Locked, Option<Arc<HeldState>>)> {
        let table = self.table();
        let releasing = table.entries.values().filter(|entry| matches!(entry.stage, LeaseStage::Releasing));
        let hold = |entry: &LeaseEntry| match &entry.release {
            ReleaseState::ByHolder(hold) | ReleaseState::Repeated(hold) => Some(Arc::clone(hold)),
            ReleaseState::Other => None,
        };
        releasing.map(|entry| (entry.locked.clone(), hold(entry))).collect()
    }

    pub(crate) fn is_release_repeated(&self, owner: Owner) -> bool {
        matches!(
            self.table().entries.get(&owner),
            Some(LeaseEntry { release: ReleaseState::Repeated(_), .. })
        )
    }

    /// Records that the keeper's repeat of a release had no effect, so the response to the original release is
    /// accurate.
    pub(crate) fn forget_repeated_release(&self, owner: Owner) {
        if let Some(entry) = self.table().entries.get_mut(&owner) {
            entry.release = ReleaseState::Other;
        }
    }
}

impl LeaseEntry {
    pub(super) fn set_stage(&mut self, stage: LeaseStage) {
        match (std::mem::replace(&mut self.stage, stage), &self.stage) {
            (LeaseStage::Held(hold), LeaseStage::Releasing) => self.release = ReleaseState::ByHolder(hold),
            (LeaseStage::Offered(offer, _), LeaseStage::Releasing) => {
                if let Offer::Handoff(hold, _) = *offer {
                    self.release = ReleaseState::ByHolder(hold);
                }
            }
            _ => {}
        }
    }

    fn has_any_key(&self, keys: &[Arc<str>]) -> bool {
        self.leases.iter().any(|lease| keys.contains(&lease.key))
    }
}
