//! Decodes documents into lock records.

use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::{Bson, Document};
use uuid::Uuid;

use super::queries::LATE;
use crate::error::StoreError;
use crate::lease::{Holder, Owner};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// A decoded lock record, with the server's time.
#[derive(Debug)]
pub(crate) struct Found {
    pub(crate) entry: RecordData,
    /// When the server read the document. If the response lacks that time, the time of the last change.
    pub(crate) at: ClockReading,
}

impl Found {
    /// Decodes the document that a query for `key` returned.
    pub(crate) fn read(key: &str, document: &Document) -> Result<Self, StoreError> {
        match document.get("_id") {
            Some(Bson::String(found)) if found == key => {}
            _ => {
                return Err(StoreError::refused(
                    "the MongoDB collection has a collation, which merges distinct keys; use a dedicated \
                     collection without one",
                )
                .not_retryable());
            }
        }
        found(document).ok_or_else(|| {
            StoreError::refused("the key's MongoDB document is not a lock; use a dedicated collection")
                .not_retryable()
        })
    }

    /// The time remaining on the lease. The server's clock counts whole milliseconds, so up to one more may have
    /// passed.
    pub(super) fn left(&self) -> Option<Duration> {
        let remaining = self.at.now.until(self.entry.expires?).min(self.entry.ttl);
        (!remaining.is_zero()).then(|| remaining.saturating_sub(Duration::from_millis(1)))
    }
}

fn found(document: &Document) -> Option<Found> {
    let changed = time(document.get("changed_at")?)??;
    let now = match document.get("now") {
        Some(now) => {
            let now = time(now)??;
            // As in `queries::update_pipeline`: a change further in the future was written before the clock jumped
            // back.
            if changed <= now + Duration::from_millis(LATE.unsigned_abs()) { now.max(changed) } else { now }
        }
        None => changed,
    };
    let granted = time(document.get("granted_at")?)??;
    let holder = document.get_document("holder").ok()?;
    let text = |name| holder.get_str(name).ok().map(str::to_owned);
    let entry = RecordData {
        owner: owner(document.get("owner")?)?,
        last_owner: owner(document.get("last_owner")?)?,
        token: number(document.get("token")?)?,
        expires: time(document.get("expires_at")?)?.map(moment),
        ttl: Duration::from_millis(number(document.get("ttl")?)?),
        granted: moment(granted),
        granted_wall: granted,
        window_end: time(document.get("window_end")?)?.unwrap_or_default(),
        idle_since: changed,
        holder: Arc::new(Holder::new(
            text("host")?,
            u32::try_from(number(holder.get("pid")?)?).ok()?,
            text("label")?,
        )),
        queue: GrantQueue::default(),
    };
    Some(Found { entry, at: ClockReading { now: moment(now), wall: now } })
}

/// Decodes a date as the time since 1970. The inner `None` represents null.
#[allow(clippy::option_option, reason = "a wrong type is not a missing time")]
fn time(value: &Bson) -> Option<Option<Duration>> {
    match value {
        Bson::DateTime(date) => {
            Some(Some(Duration::from_millis(u64::try_from(date.timestamp_millis()).ok()?)))
        }
        Bson::Null => Some(None),
        _ => None,
    }
}

#[allow(clippy::option_option, reason = "a wrong type is not a missing owner")]
fn owner(value: &Bson) -> Option<Option<Owner>> {
    match value {
        Bson::Binary(binary) => Some(Some(Owner::from_uuid(Uuid::from_slice(&binary.bytes).ok()?))),
        Bson::Null => Some(None),
        _ => None,
    }
}

fn number(value: &Bson) -> Option<u64> {
    match value {
        Bson::Int64(number) => u64::try_from(*number).ok(),
        Bson::Int32(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn moment(since: Duration) -> Moment {
    Moment::default() + since
}
