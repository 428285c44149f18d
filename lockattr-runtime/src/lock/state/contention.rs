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
pub(crate) const MAX_TASKS_PER_LEASE: u16 = 64;
/// How many tasks may use one lease in turn once another process is known to be waiting.
pub(crate) const MAX_TASKS_PER_CONTENDED_LEASE: u16 = 16;
/// How long the store's report that another process waits for a key stays valid. Such a waiter polls every second, and
/// the store reports each poll.
const REMOTE_WAITER_REPORT_TTL: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(crate) struct RemoteContention {
    /// The ID of the `Watch` through which the store sends this locker queue grants, or 0 if there is none.
    watch_id: AtomicU64,
    remote_waiters: Mutex<RemoteWaiters>,
}

#[derive(Debug, Default)]
struct RemoteWaiters {
    /// Until when each key counts as having a remote waiter.
    by_key: HashMap<Arc<str>, Moment>,
    /// Until when any key may have a remote waiter, because a notification may have been missed.
    unknown_until: Moment,
    prune_threshold: usize,
}

impl RemoteContention {
    /// Sets the ID under which the store sends queue grants from `now` on. 0 disables them.
    pub(crate) fn set_watch_id(&self, watch_id: u64, now: Moment) {
        self.record_missed_notification(now);
        self.watch_id.store(watch_id, Ordering::Release);
    }

    /// Whether the store notifies this locker when another process waits for a key that it holds.
    pub(crate) fn store_reports_remote_waiters(&self) -> bool {
        self.watch_id().is_some()
    }

    /// The ID under which the store sends queue grants, if it does.
    pub(crate) fn watch_id(&self) -> Option<u64> {
        Some(self.watch_id.load(Ordering::Acquire)).filter(|watch| *watch != 0)
    }

    /// Records that another process is waiting for `key`.
    pub(crate) fn record_remote_waiter(&self, key: Arc<str>, now: Moment) {
        let mut waiters = self.remote_waiters.lock();
        if waiters.by_key.len() >= waiters.prune_threshold {
            waiters.by_key.retain(|_, until| now < *until);
            waiters.prune_threshold = (waiters.by_key.len() * 2).max(64);
        }
        waiters.by_key.insert(key, now + REMOTE_WAITER_REPORT_TTL);
    }

    /// Records that a notification from the store may have been missed.
    pub(crate) fn record_missed_notification(&self, now: Moment) {
        self.remote_waiters.lock().unknown_until = now + REMOTE_WAITER_REPORT_TTL;
    }

    /// How many more tasks may use a lease on `key`. `None` if no other process is waiting for it.
    pub(crate) fn task_limit_if_possibly_contended(&self, key: &str, now: Moment) -> Option<u16> {
        if !self.store_reports_remote_waiters() {
            return Some(MAX_TASKS_PER_LEASE);
        }
        let waiters = self.remote_waiters.lock();
        if waiters.by_key.get(key).is_some_and(|until| now < *until) {
            return Some(MAX_TASKS_PER_CONTENDED_LEASE);
        }
        (now < waiters.unknown_until).then_some(MAX_TASKS_PER_LEASE)
    }
}
