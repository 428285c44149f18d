//! Invariant: a key is added to `WatchedKeys` before its holder can release it, so no notification is missed.

pub(crate) mod notifier;

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::notifier::FileTouchListener;
use super::SharedStoreState;
use crate::error::StoreError;
use crate::lease::{Lease, Mode};
use crate::rt::sync::Mutex;
use crate::store::support::broadcast::Broadcast;
use crate::time::Moment;

/// The minimum time for which a key is watched after it was found held. A caller that keeps waiting retries within this
/// time, which adds the key again.
const WATCH_TTL: Duration = Duration::from_secs(3);
/// The minimum pause after a check that found no free key, so that unrelated releases do not keep this process busy.
const MIN_BACKOFF_AFTER_NO_FREE_KEY: Duration = Duration::from_millis(2);
/// How often to check whether the file was replaced. The kernel reports a deletion just before the path disappears, and
/// does not report a renamed directory.
const PATH_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to check whether a deleted file has been recreated.
const MISSING_FILE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The keys that this process recently failed to acquire.
#[derive(Debug, Default)]
pub(super) struct WatchedKeys(Mutex<RotatingKeySets>);

#[derive(Debug, Default)]
struct RotatingKeySets {
    /// The keys added since `rotated_at`, each with the largest permit count of its waiters. That is zero if they all
    /// need a release of the whole key.
    current: HashMap<Arc<str>, u32>,
    previous: HashMap<Arc<str>, u32>,
    rotated_at: Moment,
}

impl WatchedKeys {
    pub(super) fn insert(&self, lease: &Lease) {
        let permits = if let Mode::Permits(permits) = lease.mode { permits.get() } else { 0 };
        let mut generations = self.lock_and_evict_expired();
        match generations.current.get_mut(&lease.key) {
            Some(known) => *known = permits.max(*known),
            None => {
                generations.current.insert(Arc::clone(&lease.key), permits);
            }
        }
    }

    fn remove(&self, key: &Arc<str>) {
        let mut generations = self.lock_and_evict_expired();
        generations.current.remove(key);
        generations.previous.remove(key);
    }

    fn keys_with_permits(&self) -> Vec<(Arc<str>, u32)> {
        let generations = self.lock_and_evict_expired();
        let mut all = generations.previous.clone();
        for (key, &permits) in &generations.current {
            let known = all.entry(Arc::clone(key)).or_default();
            *known = permits.max(*known);
        }
        all.into_iter().collect()
    }

    fn lock_and_evict_expired(&self) -> MutexGuard<'_, RotatingKeySets> {
        let mut generations = self.0.lock();
        let now = Moment::now();
        let age = now.since(generations.rotated_at);
        if age > WATCH_TTL {
            let keys = std::mem::take(&mut generations.current);
            generations.previous = if age > WATCH_TTL * 2 { HashMap::new() } else { keys };
            generations.rotated_at = now;
        }
        generations
    }
}

/// Sends a wakeup whenever a watched key becomes available. Runs until an error occurs, and returns that error.
pub(super) async fn send_wakeups_until_error(
    connection: Arc<SharedStoreState>,
    wakeups: Broadcast,
) -> StoreError {
    let mut notifier = loop {
        match connection.file.shm_file() {
            Some(index) => break FileTouchListener::new(index),
            None => sleep(MISSING_FILE_POLL_INTERVAL).await,
        }
    };

    // Keys may have been released before the notifier was created, so make every waiter retry once.
    wakeups.notify_missed_wakeups();

    loop {
        let is_notified = timeout(PATH_CHECK_INTERVAL, notifier.notified()).await.is_ok();
        if !notifier.watches_current_file() {
            return StoreError::refused("the database file was replaced or deleted");
        }

        let watched = connection.watched_keys.keys_with_permits();
        if !is_notified || watched.is_empty() {
            continue;
        }

        let began = Instant::now();
        let free = match connection.filter_available_keys(watched).await {
            Ok(free) => free,
            Err(error) => return error,
        };
        if free.is_empty() {
            sleep(MIN_BACKOFF_AFTER_NO_FREE_KEY.max(began.elapsed() * 4)).await;
        }

        for key in free {
            connection.watched_keys.remove(&key);
            wakeups.notify_freed(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;
    use crate::lease::Owner;

    #[test]
    fn watched_keys_expire() {
        let watched = WatchedKeys::default();
        let lease = |key: &str| Lease::new(key, Owner::random(), WATCH_TTL);
        let age = |by: Duration| {
            let mut generations = watched.0.lock();
            generations.rotated_at = generations.rotated_at - by;
        };
        watched.insert(&lease("k"));
        age(WATCH_TTL);
        watched.insert(&Lease { mode: Mode::Permits(NonZeroU32::MIN), ..lease("other") });
        watched.insert(&lease("other"));
        assert_eq!(watched.keys_with_permits().len(), 2);
        age(WATCH_TTL);
        assert_eq!(watched.keys_with_permits(), [(Arc::from("other"), 1)]);
        age(WATCH_TTL * 3);
        assert!(watched.keys_with_permits().is_empty());
    }
}
