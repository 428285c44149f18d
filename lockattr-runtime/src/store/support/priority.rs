//! The order of requests, for a store with several connections.
//!
//! Invariant: a release never overtakes an acquisition of the same owner.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Arc, MutexGuard};

use tokio::sync::Notify;

use super::task::Kind;
use crate::lease::Owner;
use crate::rt::sync::Mutex;

/// How urgent a request is, and which requests it must wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// It goes first, because a lease that is held depends on it.
    First,
    /// It can wait behind other requests.
    InLine,
    /// Like `InLine`, but it may give this owner a lease.
    Acquire(Owner),
    /// It ends what this owner holds, so it waits until no acquisition of the owner is on its way. On another
    /// connection it could overtake an acquisition whose caller has gone, and that lease would stay.
    Release(Owner),
}

impl Urgency {
    pub(crate) fn kind(self) -> Kind {
        match self {
            Self::First => Kind::Renewal,
            Self::Release(_) => Kind::Release,
            Self::InLine | Self::Acquire(_) => Kind::Other,
        }
    }
}

/// The acquisitions that are on their way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acquisitions(Arc<Mutex<Underway>>);

/// How many each owner has, and what is notified when its last has ended.
type Underway = HashMap<Owner, (usize, Arc<Notify>)>;

/// An acquisition on its way. Dropping this ends it.
#[derive(Debug)]
pub(crate) struct Acquisition {
    all: Acquisitions,
    owner: Owner,
}

impl Acquisitions {
    /// Registers the request if it is an acquisition.
    pub(crate) fn begin(&self, urgency: Urgency) -> Option<Acquisition> {
        let Urgency::Acquire(owner) = urgency else { return None };
        self.owners().entry(owner).or_default().0 += 1;
        Some(Acquisition { all: self.clone(), owner })
    }

    /// Waits until no acquisition of this owner is on its way.
    pub(crate) async fn until_ended(&self, owner: Owner) {
        loop {
            let ended = self.owners().get(&owner).map(|(_, ended)| Arc::clone(ended).notified_owned());
            let Some(ended) = ended else { return };
            ended.await;
        }
    }

    fn owners(&self) -> MutexGuard<'_, Underway> {
        self.0.lock()
    }
}

impl Drop for Acquisition {
    fn drop(&mut self) {
        let mut owners = self.all.owners();
        if let Entry::Occupied(mut entry) = owners.entry(self.owner) {
            entry.get_mut().0 -= 1;
            if entry.get().0 == 0 {
                let (_, ended) = entry.remove();
                drop(owners);
                ended.notify_waiters();
            }
        }
    }
}
