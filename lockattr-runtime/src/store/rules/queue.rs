//! The queue of a record: the owners that wait for the key, in the order in which they came.
//!
//! Invariant: an owner has one place at most.

use std::collections::VecDeque;
use std::time::Duration;

use crate::lease::{Lease, Owner, Waiting};
use crate::time::Moment;

/// The most places in one queue.
const MOST: usize = 1024;
/// A waiter without a place asks again every second. For this long after it has asked, the key stays free between two
/// holders. Otherwise that waiter would never get it.
const OPEN: Duration = Duration::from_millis(1_500);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    places: VecDeque<Place>,
    /// A waiter without a place may ask until this moment, so the queue grants nothing before it.
    open_until: Moment,
}

/// An owner that waits.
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

    /// Gives the owner of `lease` the last place, or renews the place that it has. Returns whether there was room.
    pub(crate) fn join(&mut self, lease: &Lease, waiting: Waiting, now: Moment) -> bool {
        let place = Place { lease: lease.clone(), waiting, until: now + waiting.stays };
        if let Some(mine) = self.places.iter_mut().find(|place| place.lease.owner == lease.owner) {
            *mine = place;
        } else if self.places.len() < MOST {
            self.places.push_back(place);
        } else {
            return false;
        }
        true
    }

    /// Gives up a place. Returns whether there was one.
    pub(crate) fn leave(&mut self, owner: Owner) -> bool {
        let before = self.places.len();
        self.places.retain(|place| place.lease.owner != owner);
        self.places.len() < before
    }

    /// A waiter that can have no place has asked for the key.
    pub(crate) fn open(&mut self, now: Moment) {
        self.open_until = now + OPEN;
    }

    /// Takes out the first waiter that still keeps its place, unless the key has to stay free for others.
    pub(crate) fn next(&mut self, now: Moment) -> Option<Place> {
        let open = now.until(self.open_until);
        // A time further ahead was set before the clock went back.
        if !open.is_zero() && open <= OPEN {
            return None;
        }
        while let Some(place) = self.places.pop_front() {
            if now < place.until {
                return Some(place);
            }
        }
        None
    }

    /// The owners that wait, each with the time of its last request.
    #[cfg(test)]
    pub(crate) fn owners(&self) -> impl Iterator<Item = (Owner, Moment)> {
        self.places.iter().map(|place| (place.lease.owner, place.waiting.asked))
    }
}
