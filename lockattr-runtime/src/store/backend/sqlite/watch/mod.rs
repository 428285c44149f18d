//! Notices locks that other processes of this machine release. When the bell rings, it checks whether the keys
//! that this process was refused are free.
//!
//! Invariant: a key is noted before its holder can release it, so no ring comes too early.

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

/// How long a key is checked after it was refused, at least. Callers that still wait for it ask again sooner.
const FRESH: Duration = Duration::from_secs(3);
/// The shortest pause after a check that found nothing, so that other processes' locks do not keep this one
/// busy.
const PAUSE: Duration = Duration::from_millis(2);
/// How often to look whether the file is at its path. The kernel tells of a deletion a moment before the path is
/// gone, and tells nothing if a directory is renamed.
const LOOK: Duration = Duration::from_secs(1);
/// How often to look for a file that was deleted.
const LOOK_FOR_FILE: Duration = Duration::from_millis(100);

/// The keys that this process was refused recently.
#[derive(Debug, Default)]
pub(super) struct Refused(Mutex<Lately>);

#[derive(Debug, Default)]
struct Lately {
    /// The value says whether a free permit is enough.
    keys: HashMap<Arc<str>, bool>,
    before: HashMap<Arc<str>, bool>,
    since: Moment,
}

impl Refused {
    pub(super) fn note(&self, lease: &Lease) {
        let permit = matches!(lease.mode, Mode::Permits(_));
        let mut lately = self.lately();
        match lately.keys.get_mut(&lease.key) {
            Some(known) => *known |= permit,
            None => {
                lately.keys.insert(Arc::clone(&lease.key), permit);
            }
        }
    }

    fn forget(&self, key: &Arc<str>) {
        let mut lately = self.lately();
        lately.keys.remove(key);
        lately.before.remove(key);
    }

    fn all(&self) -> Vec<(Arc<str>, bool)> {
        let lately = self.lately();
        let mut all = lately.before.clone();
        for (key, permit) in &lately.keys {
            *all.entry(Arc::clone(key)).or_default() |= permit;
        }
        all.into_iter().collect()
    }

    fn lately(&self) -> MutexGuard<'_, Lately> {
        let mut lately = self.0.lock();
        let now = Moment::now();
        let age = now.since(lately.since);
        if age > FRESH {
            let keys = std::mem::take(&mut lately.keys);
            lately.before = if age > FRESH * 2 { HashMap::new() } else { keys };
            lately.since = now;
        }
        lately
    }
}

/// Sends hints until that fails, and returns the reason.
pub(super) async fn listen(connection: Arc<Connection>, hints: Broadcast) -> StoreError {
    let mut notifier = loop {
        match connection.file.index() {
            Some(index) => break Notifier::new(index),
            None => sleep(LOOK_FOR_FILE).await,
        }
    };
    // Keys may have been released before it listened.
    hints.miss();
    loop {
        let has_rung = timeout(LOOK, notifier.rung()).await.is_ok();
        if !notifier.is_at_its_path() {
            return StoreError::refused("the database file was replaced or deleted");
        }
        let refused = connection.refused.all();
        if !has_rung || refused.is_empty() {
            continue;
        }
        let began = Instant::now();
        let free = match connection.free_among(refused).await {
            Ok(free) => free,
            Err(error) => return error,
        };
        if free.is_empty() {
            sleep(PAUSE.max(began.elapsed() * 4)).await;
        }
        for key in free {
            connection.refused.forget(&key);
            hints.send(&key);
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
        let refused = Refused::default();
        let lease = |key: &str| Lease::new(key, Owner::random(), FRESH);
        let age = |by: Duration| {
            let mut lately = refused.0.lock();
            lately.since = lately.since - by;
        };
        refused.note(&lease("k"));
        age(FRESH);
        refused.note(&Lease { mode: Mode::Permits(NonZeroU32::MIN), ..lease("other") });
        refused.note(&lease("other"));
        assert_eq!(refused.all().len(), 2);
        age(FRESH);
        assert_eq!(refused.all(), [(Arc::from("other"), true)]);
        age(FRESH * 3);
        assert!(refused.all().is_empty());
    }
}
