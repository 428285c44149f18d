//! A record as an item. DynamoDB dates no item, so the writer stores the server's time.
//!
//! Invariant: the stored time is not before the server's time when the write was handed to the store. The holder counts its
//! lease from earlier still, so a write that is delayed or repeated never ends a lease early.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use crate::store::adapter::cells::{Cell, Change};
use crate::time::Moment;

pub(super) const RECORD: &str = "lockattr_record";
/// In milliseconds. As a table's TTL attribute, it would therefore delete nothing.
const WRITTEN: &str = "lockattr_written_ms";
/// Keeps locks apart from other items, and lets a policy restrict `dynamodb:LeadingKeys`.
const KEY_PREFIX: &str = "lockattr:";
const MAX_NAME_BYTES: usize = 255;
const DATE_RESOLUTION: Duration = Duration::from_secs(1);
/// How far the clocks of two servers may differ, as the guarantees state.
const SERVER_SKEW: Duration = Duration::from_secs(1);
const RETENTION: Duration = Duration::from_hours(7 * 24);

/// A response's `Date`, and this machine's clocks before its request was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) date: SystemTime,
    pub(super) sent: Moment,
    pub(super) sent_wall: SystemTime,
}

impl Reading {
    /// In a frozen process, either clock may have stopped.
    fn latest_server_time(self) -> Duration {
        let elapsed = Moment::now().since(self.sent).max(self.sent_wall.elapsed().unwrap_or_default());
        self.unix_date() + DATE_RESOLUTION + elapsed
    }

    fn unix_date(self) -> Duration {
        self.date.duration_since(UNIX_EPOCH).unwrap_or_default()
    }
}

/// A record as it was read, or nothing for a missing key. No two writes have the same bytes.
#[derive(Clone)]
pub struct Version {
    pub(super) record: Option<String>,
    pub(super) reading: Reading,
}

// The record contains the owner, with which anyone could release the lease.
impl fmt::Debug for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Version").finish_non_exhaustive()
    }
}

/// The attributes that a table gives a meaning.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) partition_key: String,
    /// Its name, and whether it is a number. A string repeats the partition key, so that an inverted index has no hot key.
    pub(super) sort_key: Option<(String, bool)>,
    pub(super) ttl_attribute: String,
}

impl Layout {
    pub(super) fn key(&self, key: &str) -> Value {
        let mut item = json!({ &self.partition_key: Self::partition(key) });
        if let Some((name, is_number)) = &self.sort_key {
            item[name] = if *is_number { json!({"N": "0"}) } else { Self::partition(key) };
        }
        item
    }

    pub(super) fn partition(key: &str) -> Value {
        json!({"S": format!("{KEY_PREFIX}{key}")})
    }

    /// The lock that `item` belongs to, unless it is the application's.
    pub(super) fn lock_of<'a>(&self, item: &'a Value) -> Option<&'a str> {
        let key = item[&self.partition_key]["S"].as_str()?.strip_prefix(KEY_PREFIX);
        let has_sort_key =
            |key: &&str| self.sort_key.iter().all(|(name, _)| item[name] == self.key(key)[name]);
        key.filter(has_sort_key).filter(|_| item[RECORD].is_object())
    }

    pub(super) fn item(&self, key: &str, record: &str, change: Change<'_>, reading: Reading) -> Value {
        let now = reading.latest_server_time();
        let forget_at = (now + change.mark().unwrap_or_default()).max(change.idle_from()) + RETENTION;
        let mut item = self.key(key);
        item[RECORD] = json!({"S": record});
        item[WRITTEN] = json!({"N": (now.as_millis() + 1).to_string()});
        item[&self.ttl_attribute] = json!({"N": forget_at.as_secs().to_string()});
        item
    }
}

/// `item` is null for a missing key. An application's item gets bytes that the adapter refuses to replace.
pub(super) fn to_cell(item: &Value, reading: Reading) -> Cell<Version> {
    let record =
        (!item.is_null()).then(|| item[RECORD]["S"].as_str().unwrap_or("not a lock record").to_owned());
    let cell = Cell::new(record.clone().unwrap_or_default(), Version { record, reading });
    match item[WRITTEN]["N"].as_str().and_then(|millis| millis.parse().ok()).map(Duration::from_millis) {
        Some(written) => cell.aged(reading.unix_date().saturating_sub(written + SERVER_SKEW)),
        None => cell,
    }
}

/// Whether an attribute may have this name.
pub(super) fn is_free_name(name: &str) -> bool {
    !["", RECORD, WRITTEN].contains(&name) && name.len() <= MAX_NAME_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_freeze_counts_if_only_the_wall_clock_has_noticed_it() {
        let freeze = Duration::from_secs(90);
        let reading =
            Reading { date: UNIX_EPOCH, sent: Moment::now(), sent_wall: SystemTime::now() - freeze };
        assert!(reading.latest_server_time() >= freeze + DATE_RESOLUTION);
    }
}
