//! Waiters that hear of their turns on the connection of their own runtime, which saves them the way through the keeper.
//!
//! Invariant: a runtime that is blocked keeps no key from others. The keeper watches it while one of its tasks waits, and asks
//! in the place of those that may have missed their turn.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use crate::lease::{Lease, Owner, Turn, Waiting};
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// How often the keeper looks at a runtime whose tasks wait.
pub(super) const LOOK: Duration = Duration::from_millis(10);
/// Without waiters, how often it looks whether the connection is still there.
const LONGEST: Duration = Duration::from_secs(60);

/// Acts for a waiter that cannot act itself. Neither method blocks.
pub(crate) trait Watcher: Send + Sync {
    /// Releases a lock that was granted to a waiter that has gone.
    fn give_back(self: Arc<Self>, turn: Turn);

    /// Repeats the request of a waiter whose runtime is blocked. Called on the keeper.
    fn rejoin(self: Arc<Self>, waiters: Arc<Waiters>, lease: Lease, waiting: Waiting);
}

pub(crate) struct Waiters {
    /// The channel on which the runtime hears of turns.
    pub(crate) channel: String,
    of: Mutex<HashMap<Owner, (Lease, Waiting)>>,
    is_watched: AtomicBool,
    /// There is a waiter again, or the connection has ended.
    changed: Notify,
}

impl Waiters {
    pub(super) fn new(channel: String) -> Self {
        Self { channel, of: Mutex::default(), is_watched: AtomicBool::new(true), changed: Notify::new() }
    }

    /// `lease` is about to be asked for, and may get a place in the queue.
    pub(crate) fn add(&self, lease: &Lease, waiting: Waiting) {
        self.of.lock().insert(lease.owner, (lease.clone(), waiting));
        if !self.is_watched.load(Ordering::Acquire) {
            self.changed.notify_one();
        }
    }

    /// The owner has no place in the queue any more, or its turn has come.
    pub(crate) fn remove(&self, owner: Owner) {
        self.of.lock().remove(&owner);
    }

    pub(super) fn end(&self) {
        self.changed.notify_one();
    }

    /// Waits until there is a waiter again, or the connection may have ended.
    pub(super) async fn park(&self) {
        self.is_watched.store(false, Ordering::Release);
        // One that was added just before has not seen this.
        if !self.has_any() {
            timeout(LONGEST, self.changed.notified()).await.ok();
        }
        self.is_watched.store(true, Ordering::Release);
    }

    /// Forgets those whose places have run out, since their callers have gone. Returns whether there are others.
    pub(super) fn has_any(&self) -> bool {
        let (now, mut of) = (Moment::now(), self.of.lock());
        of.retain(|_, (_, waiting)| now < waiting.asked + waiting.stays);
        !of.is_empty()
    }

    /// Those that have waited for longer than a look.
    pub(super) fn take_old(&self) -> Vec<(Lease, Waiting)> {
        let (now, mut of) = (Moment::now(), self.of.lock());
        of.extract_if(|_, (_, waiting)| waiting.asked + LOOK < now).map(|(_, waiter)| waiter).collect()
    }
}
