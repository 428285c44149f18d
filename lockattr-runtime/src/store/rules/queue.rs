//! A record's queue: the owners that are waiting for the key, in arrival order.
//!
//! Invariant: an owner has at most one entry.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::{Lease, Owner, Waiters, Waiting};
use crate::time::Moment;

const MAX_ENTRIES: usize = 1024;
/// How long the queue stops granting after a request by a waiter that cannot be queued. Such a waiter polls every
/// second, and would starve if a released key always went straight to the queue.
const GRANT_SUSPENSION_TIME: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GrantQueue {
    entries: VecDeque<QueueEntry>,
    /// The queue grants nothing before this time, so that unqueued waiters get a chance.
    suspended_until: Moment,
}

/// A waiting owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QueueEntry {
    pub(crate) lease: Lease,
    pub(crate) waiting: Waiting,
    expires: Moment,
}

impl GrantQueue {
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Appends the owner of `lease`, or refreshes its existing entry. Returns `false` if the queue is full.
    pub(crate) fn try_enqueue_or_refresh(&mut self, lease: &Lease, waiting: Waiting, now: Moment) -> bool {
        let entry = QueueEntry { lease: lease.clone(), waiting, expires: now + waiting.stays };
        if let Some(existing) = self.entries.iter_mut().find(|entry| entry.lease.owner == lease.owner) {
            *existing = entry;
        } else if self.entries.len() < MAX_ENTRIES {
            self.entries.push_back(entry);
        } else {
            return false;
        }
        true
    }

    /// Removes the owner's entry. Returns whether it had one.
    pub(crate) fn leave(&mut self, owner: Owner) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| entry.lease.owner != owner);
        self.entries.len() < before
    }

    /// Suspends grants, because a waiter that cannot be queued has requested the key.
    pub(crate) fn suspend_grants_briefly(&mut self, now: Moment) {
        self.suspended_until = now + GRANT_SUSPENSION_TIME;
    }

    /// Pops the first unexpired entry, unless grants are suspended.
    pub(crate) fn pop_unexpired_unless_suspended(&mut self, now: Moment) -> Option<QueueEntry> {
        let suspended_for = now.until(self.suspended_until);
        // Ignore a suspension that is longer than `suspend` can set: it dates from before the clock went back.
        if !suspended_for.is_zero() && suspended_for <= GRANT_SUSPENSION_TIME {
            return None;
        }
        while let Some(entry) = self.entries.pop_front() {
            // An entry with more time left than it asked for also dates from before then, and its waiter may be long gone.
            if now < entry.expires && now.until(entry.expires) <= entry.waiting.stays {
                return Some(entry);
            }
        }
        None
    }

    pub(crate) fn waiters(&self, now: Moment) -> Waiters {
        let live = self.entries.iter().filter(|entry| now < entry.expires);
        Waiters::queued(
            live.map(|entry| Arc::clone(&entry.lease.holder)).collect(),
            now < self.suspended_until,
        )
    }

    /// The owners that wait, each with the time of its last request.
    #[cfg(test)]
    pub(crate) fn owners_and_last_request_times(&self) -> impl Iterator<Item = (Owner, Moment)> {
        self.entries.iter().map(|entry| (entry.lease.owner, entry.waiting.asked))
    }
}
