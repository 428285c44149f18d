//! Tracks which keys other processes are waiting for, as reported by the store.
//!
//! Invariant: without reliable reports, every key is assumed to have a remote waiter.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::rt::sync::Mutex;
use crate::time::Moment;

/// How many tasks may use one lease in turn while it is unknown whether another process is waiting.
pub(crate) const MOST: u16 = 64;
/// How many tasks may use one lease in turn once another process is known to be waiting.
pub(crate) const MOST_WHILE_WANTED: u16 = 16;
/// How long a report of a remote waiter stays valid. The waiter polls every second, and the store reports each poll.
const LASTS: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The ID under which the store notifies this locker, or 0 if it does not.
    watch: AtomicU64,
    told: Mutex<Told>,
}

#[derive(Debug, Default)]
struct Told {
    /// Until when each key counts as having a remote waiter.
    of_key: HashMap<Arc<str>, Moment>,
    /// Until when any key may have a remote waiter, because a notification may have been missed.
    of_any: Moment,
    most: usize,
}

impl Contention {
    /// Sets the ID under which the store sends queue grants from `now` on. 0 disables them.
    pub(crate) fn listen(&self, watch_id: u64, now: Moment) {
        self.missed(now);
        self.watch.store(watch_id, Ordering::Release);
    }

    /// Whether the store reports remote waiters to a holder.
    pub(crate) fn reports_waiters(&self) -> bool {
        self.watch().is_some()
    }

    /// The ID under which the store sends queue grants, if it does.
    pub(crate) fn watch(&self) -> Option<u64> {
        Some(self.watch.load(Ordering::Acquire)).filter(|watch| *watch != 0)
    }

    /// Records that another process is waiting for `key`.
    pub(crate) fn want(&self, key: Arc<str>, now: Moment) {
        let mut waiters = self.told.lock();
        if waiters.of_key.len() >= waiters.most {
            waiters.of_key.retain(|_, until| now < *until);
            waiters.most = (waiters.of_key.len() * 2).max(64);
        }
        waiters.of_key.insert(key, now + LASTS);
    }

    /// Records that a notification from the store may have been missed.
    pub(crate) fn missed(&self, now: Moment) {
        self.told.lock().of_any = now + LASTS;
    }

    /// How many more tasks may use a lease on `key`. `None` if no other process is waiting for it.
    pub(crate) fn limit(&self, key: &str, now: Moment) -> Option<u16> {
        if !self.reports_waiters() {
            return Some(MOST);
        }
        let waiters = self.told.lock();
        if waiters.of_key.get(key).is_some_and(|until| now < *until) {
            return Some(MOST_WHILE_WANTED);
        }
        (now < waiters.of_any).then_some(MOST)
    }
}
