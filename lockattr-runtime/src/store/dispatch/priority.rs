//! The priority of an operation, and the order of one owner's operations.
//!
//! Invariant: a release never overtakes an acquisition of the same owner.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use tokio::sync::Notify;

use crate::lease::Owner;
use crate::rt::sync::Mutex;

tokio::task_local! {
    static CURRENT: Priority;
}

/// The kind of an operation, which selects the dispatcher queue that it waits in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// Renews a held lease. The renewal queue has no size limit, because the number of held locks bounds it.
    Renewal,
    /// Releases this owner's lease. A release runs even if its caller was cancelled, and only after the owner's
    /// acquisitions have finished. Otherwise it could overtake a cancelled acquisition on another connection, and leak
    /// that lease.
    Release(Owner),
    Acquisition(Owner),
    Other,
}

impl Priority {
    pub(crate) fn current() -> Self {
        CURRENT.try_with(|priority| *priority).unwrap_or(Self::Other)
    }

    /// Gives this priority to the requests that `work` sends.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, work)
    }
}

/// Tracks in-flight acquisitions by owner.
#[derive(Clone, Debug, Default)]
pub(super) struct InFlightAcquisitions(Arc<Mutex<InFlightByOwner>>);

/// Each owner's number of in-flight acquisitions, and a `Notify` that fires when the last one ends.
type InFlightByOwner = HashMap<Owner, (usize, Arc<Notify>)>;

/// Counts an acquisition as in flight until dropped.
#[derive(Debug)]
pub(super) struct InFlightGuard {
    acquisitions: InFlightAcquisitions,
    owner: Owner,
}

impl InFlightAcquisitions {
    /// If `priority` is that of an acquisition, counts it as in flight until the returned guard is dropped.
    pub(super) fn register_if_acquisition(&self, priority: Priority) -> Option<InFlightGuard> {
        let Priority::Acquisition(owner) = priority else { return None };
        self.0.lock().entry(owner).or_default().0 += 1;
        Some(InFlightGuard { acquisitions: self.clone(), owner })
    }

    /// Waits until this owner has no acquisition in flight.
    pub(super) async fn wait_until_finished(&self, owner: Owner) {
        loop {
            let ended = self.0.lock().get(&owner).map(|(_, ended)| Arc::clone(ended).notified_owned());
            let Some(ended) = ended else { return };
            ended.await;
        }
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut owners = self.acquisitions.0.lock();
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
