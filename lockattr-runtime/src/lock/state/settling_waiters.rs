//! Counts the calls that wait for each settling key beyond their `wait`.

use std::collections::HashMap;
use std::sync::Arc;

use crate::rt::sync::Mutex;

#[derive(Default)]
pub(crate) struct SettlingWaiters(Mutex<HashMap<Arc<str>, Arc<()>>>);

impl SettlingWaiters {
    /// Counts a call until the result is dropped. `None` if `limit` calls are waiting for `key`.
    pub(crate) fn try_add(&self, key: &Arc<str>, limit: u32) -> Option<Arc<()>> {
        let mut keys = self.0.lock();
        // Dropping a count takes no lock, which a forked child could not get. So unused keys are removed here, before the
        // map would grow.
        if keys.len() == keys.capacity() {
            keys.retain(|_, count| Arc::strong_count(count) > 1);
            let len = keys.len();
            keys.shrink_to(2 * len);
            keys.reserve(len);
        }
        let count = keys.entry(Arc::clone(key)).or_default();
        (Arc::strong_count(count) as u64 <= limit.into()).then(|| Arc::clone(count))
    }
}
