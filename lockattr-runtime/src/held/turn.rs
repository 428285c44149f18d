//! Concurrent bodies that reenter one key take turns.
//!
//! A hold has a mutex for each key that is reentered. A body that locks it offers a new mutex to the calls inside it, so
//! they wait only for each other.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{Mutex, OwnedMutexGuard};

use super::HeldState;
use crate::time::Moment;

/// Contains the `Moment`, in nanoseconds, until which the key settles because the last body was cut off.
pub(crate) type TurnMutex = Arc<Mutex<AtomicU64>>;

/// A body's turn on one key.
pub(crate) struct ReentryTurn {
    hold: Arc<HeldState>,
    key: Arc<str>,
    /// The mutex guard's type is hidden, or `clippy::significant_drop_tightening` would fire on each user's `Guard`.
    locked: Box<dyn Deref<Target = AtomicU64> + Send + Sync>,
    for_nested_calls: TurnMutex,
    /// The turn of the same body on its previous key, or else of an enclosing body. It lasts as long as this one.
    outer: Option<Arc<Self>>,
}

impl ReentryTurn {
    pub(crate) fn new(
        hold: &Arc<HeldState>,
        key: &Arc<str>,
        locked: OwnedMutexGuard<AtomicU64>,
        outer: Option<Arc<Self>>,
    ) -> Arc<Self> {
        let (hold, key) = (Arc::clone(hold), Arc::clone(key));
        Arc::new(Self { hold, key, locked: Box::new(locked), for_nested_calls: TurnMutex::default(), outer })
    }

    /// The mutex that a call inside the body of `innermost` must lock to reenter `key`.
    pub(crate) fn mutex(innermost: Option<&Self>, hold: &Arc<HeldState>, key: &Arc<str>) -> TurnMutex {
        let enclosing = Self::chain(innermost).find(|turn| Arc::ptr_eq(&turn.hold, hold) && turn.key == *key);
        enclosing.map_or_else(|| hold.guards.turn_mutex(key), |turn| Arc::clone(&turn.for_nested_calls))
    }

    /// When this turn's body may start.
    pub(crate) fn starts_at(&self) -> Moment {
        Moment::from_nanos(self.locked.load(Ordering::Relaxed))
    }

    /// Makes the next bodies wait for `time`, also those that follow an enclosing body.
    pub(crate) fn settle(&self, time: Duration) {
        for turn in Self::chain(Some(self)) {
            let until = turn.hold.env.now() + time.min(turn.hold.leases[0].ttl / 3);
            turn.locked.fetch_max(until.as_nanos(), Ordering::Relaxed);
        }
    }

    fn chain(innermost: Option<&Self>) -> impl Iterator<Item = &Self> {
        std::iter::successors(innermost, |turn| turn.outer.as_deref())
    }
}
