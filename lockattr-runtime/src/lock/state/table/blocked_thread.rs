//! Finds the leases that a blocked thread may be waiting for.

use std::sync::Arc;
use std::thread::ThreadId;

use super::{LeaseEntry, LeaseStage, LeaseTable};
use crate::error::Locked;
use crate::held::HeldState;
use crate::lease::Lease;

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
            table.mark_releasing(leases[0].owner);
        }
        drop(table);
        wakes.into_iter().flatten().for_each(|wake| wake.notify_one());
        withdrawn
    }

    /// Returns the holds on any of `keys` that a task on `thread` is releasing, and records that the keeper sends those
    /// releases again.
    pub(crate) fn adopt_stalled_releases(&self, thread: ThreadId, keys: &[Arc<str>]) -> Vec<Arc<HeldState>> {
        let table = self.table();
        let releasing = table.entries.values().filter_map(|entry| match &entry.stage {
            LeaseStage::Releasing(Some(hold), _) if entry.has_any_key(keys) => Some(hold),
            _ => None,
        });
        releasing
            .filter(|hold| {
                hold.guards.last_polling_thread() == thread && hold.requests.try_add_release_sender()
            })
            .cloned()
            .collect()
    }

    /// The leases whose release the store has not confirmed: the name of each, and its hold if a task held it.
    pub(crate) fn unconfirmed_releases(&self) -> Vec<(Locked, Option<Arc<HeldState>>)> {
        let table = self.table();
        let unconfirmed = |entry: &LeaseEntry| match &entry.stage {
            LeaseStage::Releasing(hold, _) => Some((entry.locked.clone(), hold.clone())),
            _ => None,
        };
        table.entries.values().filter_map(unconfirmed).collect()
    }
}

impl LeaseEntry {
    fn has_any_key(&self, keys: &[Arc<str>]) -> bool {
        self.leases.iter().any(|lease| keys.contains(&lease.key))
    }
}
