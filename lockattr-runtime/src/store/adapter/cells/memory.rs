//! What this process remembers of the keys of a store: for how long it has seen the same record, what it wrote last, and
//! which of its writes may still arrive.
//!
//! Invariant: to forget a key costs time or a request, and never gives a lock away. Nothing here is believed without a
//! reading or a write that confirms it.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use uuid::Uuid;

use super::format::Written;
use crate::rt::sync::Mutex;
use crate::store::rules::entry::Entry;
use crate::time::Moment;

/// After this many new keys, those that were not used meanwhile are forgotten.
const MOST: usize = 10_000;

/// A record's own time: at the moment `since` of this process it was `at`, and it goes on as this process's clock does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Clock {
    pub(super) at: Moment,
    pub(super) since: Moment,
}

impl Clock {
    pub(super) fn read(self, moment: Moment) -> Moment {
        self.at + moment.since(self.since)
    }
}

/// The record that this process has seen last.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sight {
    stamp: Uuid,
    pub(super) clock: Clock,
    /// Its clock began before the write, and not with the first look at it. So it also says how long an owner may
    /// believe in its lease.
    pub(super) is_ours: bool,
    /// Whether this process had not seen the record before.
    pub(super) is_first: bool,
}

/// A write of this process.
#[derive(Clone, Copy, Debug)]
pub(super) struct Try {
    pub(super) stamp: Uuid,
    /// The stamp of the record that it replaces.
    pub(super) replaces: Uuid,
    pub(super) clock: Clock,
}

#[derive(Debug)]
struct Known<V> {
    sight: Option<Sight>,
    /// Writes whose end is not known.
    tries: Vec<Try>,
    /// What this process wrote last, and its version.
    last: Option<(Entry, V)>,
    /// Whether somebody else has written the key after this process, the last time that it looked.
    is_contended: bool,
    timer_checked: Option<Moment>,
}

impl<V> Default for Known<V> {
    fn default() -> Self {
        Self { sight: None, tries: Vec::new(), last: None, is_contended: false, timer_checked: None }
    }
}

/// Two halves: when the younger one is full, the older one goes.
#[derive(Debug)]
struct Keys<V> {
    young: HashMap<String, Known<V>>,
    old: HashMap<String, Known<V>>,
}

pub(super) struct Memory<V>(Mutex<Keys<V>>);

impl<V> Default for Memory<V> {
    fn default() -> Self {
        Self(Mutex::new(Keys { young: HashMap::new(), old: HashMap::new() }))
    }
}

impl<V: Clone> Memory<V> {
    fn with<T>(&self, key: &str, work: impl FnOnce(&mut Known<V>) -> T) -> T {
        // Each use leaves the maps consistent, so a panic elsewhere does not damage them.
        let mut keys = self.0.lock();
        if let Some(known) = keys.young.get_mut(key) {
            return work(known);
        }
        let mut known = keys.old.remove(key).unwrap_or_default();
        let done = work(&mut known);
        if keys.young.len() >= MOST {
            keys.old = std::mem::take(&mut keys.young);
        }
        keys.young.insert(key.to_owned(), known);
        done
    }

    /// Notes that the key had this record at `moment`, and returns since when.
    pub(super) fn see(&self, key: &str, written: &Written, moment: Moment) -> Sight {
        self.with(key, |known| {
            let stamp = written.stamp;
            let ours = known.tries.iter().find(|one| one.stamp == stamp);
            let first = Sight {
                stamp,
                clock: Clock { at: written.at, since: moment },
                is_ours: false,
                is_first: true,
            };
            let sight = match (ours, known.sight) {
                (Some(ours), _) => Sight { clock: ours.clock, is_ours: true, is_first: false, ..first },
                (None, Some(sight)) if sight.stamp == stamp => Sight { is_first: false, ..sight },
                _ => first,
            };
            if known.last.is_some() {
                known.is_contended = known.sight.is_none_or(|before| before.stamp != stamp);
            }
            if known.is_contended {
                known.last = None;
            }
            // A write arrives only while the record is there that it replaces.
            known.tries.retain(|one| one.replaces == stamp);
            known.sight = Some(sight);
            sight
        })
    }

    /// The record's time is later than this process could know: it goes on from there.
    pub(super) fn is_later(&self, key: &str, stamp: Uuid, clock: Clock) {
        self.with(key, |known| {
            // Another thread may have seen a newer record meanwhile.
            if let Some(sight) = known.sight.as_mut().filter(|sight| sight.stamp == stamp) {
                sight.clock = clock;
            }
        });
    }

    /// Returns `true` at most once per `interval` for a key.
    pub(super) fn claim_timer_check(&self, key: &str, now: Moment, interval: Duration) -> bool {
        self.with(key, |known| {
            let is_due = known.timer_checked.is_none_or(|last| now.since(last) >= interval);
            if is_due {
                known.timer_checked = Some(now);
            }
            is_due
        })
    }

    /// To be called before the write is sent.
    pub(super) fn begin(&self, key: &str, write: Try) {
        self.with(key, |known| known.tries.push(write));
    }

    pub(super) fn done(&self, key: &str, write: Try, record: Entry, version: V) {
        self.with(key, |known| {
            known.tries.retain(|one| one.replaces == write.stamp);
            known.sight =
                Some(Sight { stamp: write.stamp, clock: write.clock, is_ours: true, is_first: false });
            known.last = Some((record, version));
        });
    }

    /// The write has certainly done nothing.
    pub(super) fn failed(&self, key: &str, write: Try) {
        self.with(key, |known| {
            known.tries.retain(|one| one.stamp != write.stamp);
            (known.last, known.is_contended) = (None, true);
        });
    }

    /// Whether an earlier write of this process may still take the place of the record with this stamp.
    pub(super) fn may_change(&self, key: &str, stamp: Uuid) -> bool {
        self.with(key, |known| known.tries.iter().any(|one| one.replaces == stamp))
    }

    /// What this process wrote last, if that is likely still there.
    pub(super) fn recall(&self, key: &str) -> Option<(Entry, V, Sight)> {
        self.with(key, |known| {
            let (record, version) = known.last.as_ref()?;
            // Others do not write a key that is held. A free one may be theirs by now.
            let is_likely = !known.is_contended || record.expires.is_some();
            is_likely.then(|| Some((record.clone(), version.clone(), known.sight?)))?
        })
    }
}

impl Sight {
    pub(super) const fn stamp(&self) -> Uuid {
        self.stamp
    }
}

impl<V> fmt::Debug for Memory<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Memory")
    }
}
