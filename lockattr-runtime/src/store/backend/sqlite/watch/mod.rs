//! Detects releases by other processes on this machine. After each file notification, it checks whether the keys that
//! this process recently found held are free.
//!
//! Invariant: a key is recorded before its holder can release it, so no notification is missed.

pub(crate) mod notifier;

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::notifier::Notifier;
use super::Connection;
use crate::error::StoreError;
use crate::lease::{Lease, Mode};
use crate::rt::sync::Mutex;
use crate::store::support::broadcast::Broadcast;
use crate::time::Moment;

/// The minimum time for which a key is watched after it was found held. Callers that still wait for it retry sooner.
const FRESH: Duration = Duration::from_secs(3);
/// The minimum pause after a check that found no free key, so that unrelated releases do not keep this process busy.
const PAUSE: Duration = Duration::from_millis(2);
/// How often to check whether the file was replaced. The kernel reports a deletion just before the path disappears, and
/// does not report a renamed directory.
const LOOK: Duration = Duration::from_secs(1);
/// How often to check whether a deleted file has been recreated.
const LOOK_FOR_FILE: Duration = Duration::from_millis(100);

/// The keys that this process recently failed to acquire.
#[derive(Debug, Default)]
pub(super) struct Refused(Mutex<Lately>);

#[derive(Debug, Default)]
struct Lately {
    /// The value is `true` if a free permit is enough for a waiter.
    keys: HashMap<Arc<str>, bool>,
    before: HashMap<Arc<str>, bool>,
    since: Moment,
}

impl Refused {
    pub(super) fn note(&self, lease: &Lease) {
        let permit = matches!(lease.mode, Mode::Permits(_));
        let mut generations = self.lately();
        match generations.keys.get_mut(&lease.key) {
            Some(known) => *known |= permit,
            None => {
                generations.keys.insert(Arc::clone(&lease.key), permit);
            }
        }
    }

    fn forget(&self, key: &Arc<str>) {
        let mut generations = self.lately();
        generations.keys.remove(key);
        generations.before.remove(key);
    }

    fn all(&self) -> Vec<(Arc<str>, bool)> {
        let generations = self.lately();
        let mut all = generations.before.clone();
        for (key, permit) in &generations.keys {
            *all.entry(Arc::clone(key)).or_default() |= permit;
        }
        all.into_iter().collect()
    }

    fn lately(&self) -> MutexGuard<'_, Lately> {
        let mut generations = self.0.lock();
        let now = Moment::now();
        let age = now.since(generations.since);
        if age > FRESH {
            let keys = std::mem::take(&mut generations.keys);
            generations.before = if age > FRESH * 2 { HashMap::new() } else { keys };
            generations.since = now;
        }
        generations
    }
}

/// Sends wakeups until an error occurs, and returns that error.
pub(super) async fn listen(connection: Arc<Connection>, wakeups: Broadcast) -> StoreError {
    let mut notifier = loop {
        match connection.file.index() {
            Some(index) => break Notifier::new(index),
            None => sleep(LOOK_FOR_FILE).await,
        }
    };
    // Keys may have been released before the notifier was created.
    wakeups.notify_lagged();
    loop {
        let is_notified = timeout(LOOK, notifier.rung()).await.is_ok();
        if !notifier.is_at_its_path() {
            return StoreError::refused("the database file was replaced or deleted");
        }
        let watched = connection.refused.all();
        if !is_notified || watched.is_empty() {
            continue;
        }
        let began = Instant::now();
        let free = match connection.free_among(watched).await {
            Ok(free) => free,
            Err(error) => return error,
        };
        if free.is_empty() {
            sleep(PAUSE.max(began.elapsed() * 4)).await;
        }
        for key in free {
            connection.refused.forget(&key);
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
    fn what_was_refused_long_ago_is_forgotten() {
        let watched = Refused::default();
        let lease = |key: &str| Lease::new(key, Owner::random(), FRESH);
        let age = |by: Duration| {
            let mut generations = watched.0.lock();
            generations.since = generations.since - by;
        };
        watched.note(&lease("k"));
        age(FRESH);
        watched.note(&Lease { mode: Mode::Permits(NonZeroU32::MIN), ..lease("other") });
        watched.note(&lease("other"));
        assert_eq!(watched.all().len(), 2);
        age(FRESH);
        assert_eq!(watched.all(), [(Arc::from("other"), true)]);
        age(FRESH * 3);
        assert!(watched.all().is_empty());
    }
}
