//! The results of `marker`'s checks. They belong to a connection, because any new one may lead to another server.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::rt::sync::Mutex;
use crate::time::Moment;

/// Bounds the memory of a process that keeps using new prefixes.
pub(super) const MAX_PREFIXES: usize = 4096;

#[derive(Default)]
pub(super) struct Checks {
    /// Set if the login has shown that no check can work.
    pub(super) off_reason: Option<&'static str>,
    /// The last check for each prefix.
    pub(super) last: Mutex<BTreeMap<Box<str>, Check>>,
    /// When a check on this connection last found that its server may have lost leases.
    pub(super) changed_at: Mutex<Moment>,
    turns: Mutex<BTreeMap<Box<str>, Weak<Turn>>>,
    /// When the Sentinels were last queried, and whether they had replaced the server.
    pub(super) sentinel_query: tokio::sync::Mutex<Option<(Moment, bool)>>,
}

type Turn = tokio::sync::Mutex<()>;

impl Checks {
    /// Lets a burst of calls under `prefix` share one request, without waiting for those of other prefixes.
    pub(super) fn turn(&self, prefix: &str) -> Arc<Turn> {
        let mut turns = self.turns.lock();
        if let Some(turn) = turns.get(prefix).and_then(Weak::upgrade) {
            return turn;
        }
        if turns.len() >= MAX_PREFIXES {
            turns.retain(|_, turn| turn.strong_count() > 0);
        }
        let turn = Arc::new(Turn::new(()));
        turns.insert(prefix.into(), Arc::downgrade(&turn));
        turn
    }

    pub(super) fn time_to_confirm(&self, prefix: &str, confirmed_at: Moment) -> Option<Duration> {
        let left = Moment::now().until(self.last.lock().get(prefix)?.grace_end);
        (confirmed_at < *self.changed_at.lock() && !left.is_zero()).then_some(left)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Check {
    /// `NEVER` if the check cannot work on this connection.
    pub(super) sent: Moment,
    /// When the server last changed, by its own clock.
    pub(super) since: u64,
    /// The time since then.
    pub(super) age: Option<Duration>,
    pub(super) grace_end: Moment,
}
