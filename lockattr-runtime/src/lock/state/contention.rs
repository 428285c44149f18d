//! Which keys other processes wait for, as far as the store tells.
//!
//! Invariant: if nothing is known about a key, we assume that another process waits for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::rt::sync::Mutex;
use crate::time::Moment;

/// How many tasks may share one lease while we do not know whether other processes wait.
pub(crate) const MOST: u16 = 64;
/// How many tasks may share one lease from when we know that another process waits.
pub(crate) const MOST_WHILE_WANTED: u16 = 16;
/// How long we believe that another process waits. It asks the store again every second, and the store tells
/// us each time.
const LASTS: Duration = Duration::from_millis(1_500);

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The number under which the store sends messages to this locker; 0 if it sends none.
    watch: AtomicU64,
    told: Mutex<Told>,
}

#[derive(Debug, Default)]
struct Told {
    /// Until when we believe that another process waits for a key.
    of_key: HashMap<Arc<str>, Moment>,
    /// Until when another process may wait for any key, since we may have missed a message.
    of_any: Moment,
    most: usize,
}

impl Contention {
    /// From `now` on the store announces grants under the number `watch`, unless that is 0.
    pub(crate) fn listen(&self, watch: u64, now: Moment) {
        self.missed(now);
        self.watch.store(watch, Ordering::Release);
    }

    /// Whether the store tells a holder about other waiters.
    pub(crate) fn reports_waiters(&self) -> bool {
        self.watch().is_some()
    }

    /// The number under which the store tells us about grants of its queue, if it does.
    pub(crate) fn watch(&self) -> Option<u64> {
        Some(self.watch.load(Ordering::Acquire)).filter(|watch| *watch != 0)
    }

    /// Notes that another process waits for `key`.
    pub(crate) fn want(&self, key: Arc<str>, now: Moment) {
        let mut told = self.told.lock();
        if told.of_key.len() >= told.most {
            told.of_key.retain(|_, until| now < *until);
            told.most = (told.of_key.len() * 2).max(64);
        }
        told.of_key.insert(key, now + LASTS);
    }

    /// Notes that we may have missed a message of the store.
    pub(crate) fn missed(&self, now: Moment) {
        self.told.lock().of_any = now + LASTS;
    }

    /// How many more tasks may share a lease of `key`. `None` if no other process waits for it.
    pub(crate) fn limit(&self, key: &str, now: Moment) -> Option<u16> {
        if !self.reports_waiters() {
            return Some(MOST);
        }
        let told = self.told.lock();
        if told.of_key.get(key).is_some_and(|until| now < *until) {
            return Some(MOST_WHILE_WANTED);
        }
        (now < told.of_any).then_some(MOST)
    }
}
