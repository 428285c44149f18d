//! A per-process cache of each key: how long its record has been seen unchanged, what this process wrote last, and
//! which of its writes may still be in flight.
//!
//! Invariant: evicting a key costs time or a request, never safety. Cached data is trusted only once a read or a write
//! confirms it.

use std::collections::HashMap;
use std::fmt;
use std::time::Duration;

use uuid::Uuid;

use super::format::Written;
use crate::rt::sync::Mutex;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// After this many new keys, those that were not used meanwhile are evicted.
const MOST: usize = 10_000;

/// A record's own clock. It showed `base` at the local time `since`, and advances with this process's clock.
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

/// The version of a record that this process saw last.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sight {
    stamp: Uuid,
    pub(super) clock: Clock,
    /// Whether this process wrote it. The clock then started before the write and not at the first read, so it also
    /// bounds how long the owner may consider its lease valid.
    pub(super) is_ours: bool,
    /// Whether this process had not seen the record before.
    pub(super) is_first: bool,
}

/// A write by this process that may be in flight.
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
    /// Writes whose outcome is unknown.
    tries: Vec<Try>,
    /// What this process wrote last, and its version.
    last: Option<(RecordData, V)>,
    /// Whether, at the last read, another process had written the key after this one.
    is_contended: bool,
    timer_checked: Option<Moment>,
}

impl<V> Default for Known<V> {
    fn default() -> Self {
        Self { sight: None, tries: Vec::new(), last: None, is_contended: false, timer_checked: None }
    }
}

/// A two-generation cache: when `young` is full, it replaces `old`.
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
        if let Some(entry) = keys.young.get_mut(key) {
            return work(entry);
        }
        let mut entry = keys.old.remove(key).unwrap_or_default();
        let done = work(&mut entry);
        if keys.young.len() >= MOST {
            keys.old = std::mem::take(&mut keys.young);
        }
        keys.young.insert(key.to_owned(), entry);
        done
    }

    /// Records that the key had this record at `moment`, and returns the observation with the record's clock.
    pub(super) fn see(&self, key: &str, stored: &Written, moment: Moment) -> Sight {
        self.with(key, |entry| {
            let stamp = stored.stamp;
            let ours = entry.tries.iter().find(|pending| pending.stamp == stamp);
            let first = Sight {
                stamp,
                clock: Clock { at: stored.at, since: moment },
                is_ours: false,
                is_first: true,
            };
            let observation = match (ours, entry.sight) {
                (Some(ours), _) => Sight { clock: ours.clock, is_ours: true, is_first: false, ..first },
                (None, Some(observation)) if observation.stamp == stamp => {
                    Sight { is_first: false, ..observation }
                }
                _ => first,
            };
            if entry.last.is_some() {
                entry.is_contended = entry.sight.is_none_or(|before| before.stamp != stamp);
            }
            if entry.is_contended {
                entry.last = None;
            }
            // A pending write can take effect only while the record that it replaces is current.
            entry.tries.retain(|pending| pending.replaces == stamp);
            entry.sight = Some(observation);
            observation
        })
    }

    /// Moves the record's clock forward, after the store showed that more time has passed than this process observed.
    pub(super) fn is_later(&self, key: &str, stamp: Uuid, clock: Clock) {
        self.with(key, |entry| {
            // Another thread may have seen a newer record meanwhile.
            if let Some(observation) = entry.sight.as_mut().filter(|observation| observation.stamp == stamp) {
                observation.clock = clock;
            }
        });
    }

    /// Returns `true` at most once per `interval` for a key.
    pub(super) fn claim_timer_check(&self, key: &str, now: Moment, interval: Duration) -> bool {
        self.with(key, |entry| {
            let is_due = entry.timer_checked.is_none_or(|last| now.since(last) >= interval);
            if is_due {
                entry.timer_checked = Some(now);
            }
            is_due
        })
    }

    /// Call this before sending the write.
    pub(super) fn begin(&self, key: &str, write: Try) {
        self.with(key, |entry| entry.tries.push(write));
    }

    pub(super) fn done(&self, key: &str, write: Try, record: RecordData, version: V) {
        self.with(key, |entry| {
            entry.tries.retain(|pending| pending.replaces == write.stamp);
            entry.sight =
                Some(Sight { stamp: write.stamp, clock: write.clock, is_ours: true, is_first: false });
            entry.last = Some((record, version));
        });
    }

    /// Records that the write definitely had no effect.
    pub(super) fn failed(&self, key: &str, write: Try) {
        self.with(key, |entry| {
            entry.tries.retain(|pending| pending.stamp != write.stamp);
            (entry.last, entry.is_contended) = (None, true);
        });
    }

    /// Whether an earlier write by this process may still replace the record with this stamp.
    pub(super) fn may_change(&self, key: &str, stamp: Uuid) -> bool {
        self.with(key, |entry| entry.tries.iter().any(|pending| pending.replaces == stamp))
    }

    /// What this process wrote last, if it is probably unchanged.
    pub(super) fn recall(&self, key: &str) -> Option<(RecordData, V, Sight)> {
        self.with(key, |entry| {
            let (record, version) = entry.last.as_ref()?;
            // Other processes do not write a held key, but may have acquired a free one.
            let is_likely = !entry.is_contended || record.expires.is_some();
            is_likely.then(|| Some((record.clone(), version.clone(), entry.sight?)))?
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
