//! Rations long offers. Each that is missed delays the other processes, and a stream may have many calls that are
//! rarely polled.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::time::Moment;

const DELAY_AFTER_MISS: Duration = Duration::from_secs(60);

/// The keys whose last long offer has not been taken, each with the time from which it may have another.
#[derive(Default)]
pub(super) struct LongOffers(HashMap<Arc<str>, Moment>);

impl LongOffers {
    pub(super) fn is_available(&self, key: &str, now: Moment) -> bool {
        self.0.get(key).is_none_or(|from| *from <= now)
    }

    /// Returns whether `key` gets a long offer, which counts as missed until it is taken.
    pub(super) fn try_make(&mut self, key: &Arc<str>, now: Moment) -> bool {
        self.0.retain(|_, from| now < *from);
        !self.0.contains_key(key) && self.0.insert(Arc::clone(key), now + DELAY_AFTER_MISS).is_none()
    }

    pub(super) fn on_taken(&mut self, key: &str) {
        self.0.remove(key);
    }
}
