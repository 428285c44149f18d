//! The leases that a locker has found in the journals of dead processes, until their releases have ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use crate::lease::{Lease, Owner};
use crate::time::Moment;

/// `F` is a journal file.
pub(crate) struct RecoveredLeases<F> {
    entries: BTreeMap<Owner, Entry<F>>,
    keys: BTreeSet<(Arc<str>, Owner)>,
    /// The owners whose releases may not have started.
    backlog: Vec<Owner>,
    last_removed_at: Option<Moment>,
}

struct Entry<F> {
    recovered: RecoveredLease,
    file: Arc<F>,
    release_started_at: Option<Moment>,
}

/// The keys of one dead owner.
#[derive(Clone)]
pub(crate) struct RecoveredLease {
    pub(crate) leases: Arc<[Lease]>,
    /// When the owner was known to be dead, so that it was no longer renewing.
    pub(crate) found_at: Moment,
}

impl<F> Default for RecoveredLeases<F> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), keys: BTreeSet::new(), backlog: Vec::new(), last_removed_at: None }
    }
}

impl<F> RecoveredLeases<F> {
    /// Adds the leases that `file` lists, grouped by owner.
    pub(crate) fn add(&mut self, file: F, owners: Vec<Arc<[Lease]>>, found_at: Moment) {
        let file = Arc::new(file);
        for leases in owners {
            let owner = leases[0].owner;
            self.keys.extend(leases.iter().map(|lease| (Arc::clone(&lease.key), owner)));
            self.backlog.push(owner);
            let recovered = RecoveredLease { leases, found_at };
            self.entries
                .insert(owner, Entry { recovered, file: Arc::clone(&file), release_started_at: None });
        }
    }

    /// Returns the leases on `keys` whose releases have not started. The caller must start them.
    pub(crate) fn take_due_for_keys(&mut self, keys: &[Arc<str>], now: Moment) -> Vec<RecoveredLease> {
        self.owners_of_keys(keys).into_iter().filter_map(|owner| self.mark_started(owner, now)).collect()
    }

    /// Returns any lease whose release has not started. The caller must start it.
    pub(crate) fn take_from_backlog(&mut self, now: Moment) -> Option<RecoveredLease> {
        loop {
            let owner = self.backlog.pop()?;
            if let Some(recovered) = self.mark_started(owner, now) {
                return Some(recovered);
            }
        }
    }

    /// When the latest of the unfinished releases of `keys` started. `None` if there are none.
    pub(crate) fn latest_release_start(&self, keys: &[Arc<str>]) -> Option<Moment> {
        self.owners_of_keys(keys).iter().filter_map(|owner| self.entries.get(owner)?.release_started_at).max()
    }

    pub(crate) fn has_any_release_ended_since(&self, since: Moment) -> bool {
        self.last_removed_at.is_some_and(|at| at >= since)
    }

    /// Records that the release of `owner` has ended. Returns its file if that lists no other unreleased owner.
    pub(crate) fn remove(&mut self, owner: Owner, now: Moment) -> Option<F> {
        let entry = self.entries.remove(&owner)?;
        for lease in entry.recovered.leases.iter() {
            self.keys.remove(&(Arc::clone(&lease.key), owner));
        }
        self.last_removed_at = Some(now);
        Arc::into_inner(entry.file)
    }

    fn owners_of_keys(&self, keys: &[Arc<str>]) -> Vec<Owner> {
        let mut owners = Vec::new();
        for key in keys {
            let first = (Arc::clone(key), Owner::from_uuid(Uuid::nil()));
            let of_key = self.keys.range(first..).take_while(|(other, _)| other == key);
            owners.extend(of_key.map(|(_, owner)| *owner));
        }
        owners
    }

    fn mark_started(&mut self, owner: Owner, now: Moment) -> Option<RecoveredLease> {
        let entry = self.entries.get_mut(&owner).filter(|entry| entry.release_started_at.is_none())?;
        entry.release_started_at = Some(now);
        Some(entry.recovered.clone())
    }
}
