//! The other keys for which a body with `max_hold` is waiting, so that its loss can name the cause.

use std::sync::{Arc, Weak};

use super::HeldState;
use crate::error::{Locked, LossCause};
use crate::rt::sync::Mutex;

/// The key that blocks a nested call. The wait ends when this is dropped.
pub(crate) type AwaitedKey = Arc<Mutex<Locked>>;

#[derive(Default)]
pub(super) struct AwaitedKeys(Mutex<Vec<Weak<Mutex<Locked>>>>);

impl HeldState {
    pub(crate) fn add_awaited_key(&self, key: &AwaitedKey) {
        let mut keys = self.awaited_keys.0.lock();
        // Only before the list grows, or a body with many concurrent calls would scan it for each.
        if keys.len() == keys.capacity() {
            keys.retain(|key| key.strong_count() > 0);
        }
        keys.push(Arc::downgrade(key));
    }

    /// If `cause` is `max_hold`, the key for which the body has been waiting longest.
    pub(super) fn awaited_key_behind(&self, cause: LossCause) -> Option<Locked> {
        // In a forked child, the mutex may be locked forever.
        if cause != LossCause::MaxHold || self.env.is_forked() {
            return None;
        }
        let key = self.awaited_keys.0.lock().iter().find_map(Weak::upgrade)?;
        Some(key.lock().clone())
    }
}
