//! A record's queue: the owners that are waiting for the key, in arrival order.
//!
//! Invariant: an owner has at most one entry.

use std::collections::VecDeque;
use std::time::Duration;

use crate::lease::{Lease, Owner, Waiting};
use crate::time::Moment;

const MOST: usize = 1024;
/// A waiter that cannot be queued polls every second. For this long after each poll, a released key is left free
/// instead of granted to the queue. Otherwise that waiter would starve.
const OPEN: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    places: VecDeque<Place>,
    /// The queue grants nothing before this time, so that unqueued waiters get a chance.
    open_until: Moment,
}

/// A waiting owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    pub(crate) lease: Lease,
    pub(crate) waiting: Waiting,
    until: Moment,
}

impl Queue {
    pub(crate) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Appends the owner of `lease`, or refreshes its existing entry. Returns `false` if the queue is full.
    pub(crate) fn join(&mut self, lease: &Lease, waiting: Waiting, now: Moment) -> bool {
        let entry = Place { lease: lease.clone(), waiting, until: now + waiting.stays };
        if let Some(existing) = self.places.iter_mut().find(|entry| entry.lease.owner == lease.owner) {
            *existing = entry;
        } else if self.places.len() < MOST {
            self.places.push_back(entry);
        } else {
            return false;
        }
        true
    }

    /// Removes the owner's entry. Returns whether it had one.
    pub(crate) fn leave(&mut self, owner: Owner) -> bool {
        let before = self.places.len();
        self.places.retain(|entry| entry.lease.owner != owner);
        self.places.len() < before
    }

    /// Suspends grants, because a waiter that cannot be queued has requested the key.
    pub(crate) fn open(&mut self, now: Moment) {
        self.open_until = now + OPEN;
    }

    /// Pops the first unexpired entry, unless grants are suspended.
    pub(crate) fn next(&mut self, now: Moment) -> Option<Place> {
        let suspended_for = now.until(self.open_until);
        // A longer suspension was set before the clock went back, and is ignored.
        if !suspended_for.is_zero() && suspended_for <= OPEN {
            return None;
        }
        while let Some(entry) = self.places.pop_front() {
            if now < entry.until {
                return Some(entry);
            }
        }
        None
    }

    /// The owners that wait, each with the time of its last request.
    #[cfg(test)]
    pub(crate) fn owners(&self) -> impl Iterator<Item = (Owner, Moment)> {
        self.places.iter().map(|entry| (entry.lease.owner, entry.waiting.asked))
    }
}
