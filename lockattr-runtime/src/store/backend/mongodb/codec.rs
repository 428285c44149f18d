//! Decodes documents into lock records.

use std::sync::Arc;
use std::time::Duration;

use mongodb::bson::{Bson, Document};
use uuid::Uuid;

use super::queries::MAX_REQUEST_DELAY_MILLIS;
use crate::error::StoreError;
use crate::lease::{Holder, Owner};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// A decoded lock record, with the server's time.
#[derive(Debug)]
pub(crate) struct LockDocument {
    pub(crate) record: RecordData,
    /// The server's time when it read the document. If the response does not include that time, this is the document's
    /// `changed_at`.
    pub(crate) server_time: ClockReading,
}

impl LockDocument {
    /// Decodes the document that a query for `key` returned.
    pub(crate) fn decode(key: &str, document: &Document) -> Result<Self, StoreError> {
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
        decode_fields(document).ok_or_else(|| {
            StoreError::refused(
                "the key's MongoDB document is not a lock; use a dedicated collection, or, if a tool has \
                 rewritten the document, delete it while nobody holds the key",
            )
            .not_retryable()
        })
    }

    /// The time remaining on the lease, or `None` if the key is free or the lease has expired. Subtracts a millisecond,
    /// because the server's clock counts whole milliseconds and up to one more may have passed.
    pub(super) fn remaining_ttl(&self) -> Option<Duration> {
        let remaining = self.server_time.now.until(self.record.expires?).min(self.record.ttl);
        (!remaining.is_zero()).then(|| remaining.saturating_sub(Duration::from_millis(1)))
    }
}

fn decode_fields(document: &Document) -> Option<LockDocument> {
    let changed = decode_date(document.get("changed_at")?)??;
    let now = match document.get("now") {
        Some(now) => {
            let now = decode_date(now)??;
            // Use `changed_at` as the current time if it is slightly ahead, as `queries::replace_pipeline_with_time_vars` does. If it
            // is far ahead, it was written before the server's clock jumped back, and is ignored.
            if changed <= now + Duration::from_millis(MAX_REQUEST_DELAY_MILLIS.unsigned_abs()) {
                now.max(changed)
            } else {
                now
            }
        }
        None => changed,
    };

    let expires = decode_date(document.get("expires_at")?)?;
    let granted = decode_date(document.get("granted_at")?)??;
    let holder = document.get_document("holder").ok()?;
    let text = |name| holder.get_str(name).ok().map(str::to_owned);
    let entry = RecordData {
        owner: decode_owner(document.get("owner")?)?,
        last_owner: decode_owner(document.get("last_owner")?)?,
        token: decode_u64(document.get("token")?)?,
        expires: expires.map(moment_from_unix_time),
        ttl: Duration::from_millis(decode_u64(document.get("ttl")?)?),
        granted: moment_from_unix_time(granted),
        granted_wall: granted,
        window_end: decode_date(document.get("window_end")?)?.unwrap_or_default(),
        idle_since: expires.unwrap_or(changed),
        holder: Arc::new(Holder::new(
            text("host")?,
            u32::try_from(decode_u64(holder.get("pid")?)?).ok()?,
            text("label")?,
        )),
        queue: GrantQueue::default(),
    };

    Some(LockDocument {
        record: entry,
        server_time: ClockReading { now: moment_from_unix_time(now), wall: now },
    })
}

/// Decodes a date as the time since 1970. Returns `Some(None)` for null, and `None` for an invalid value.
#[allow(clippy::option_option, reason = "a wrong type is not a missing time")]
fn decode_date(value: &Bson) -> Option<Option<Duration>> {
    match value {
        Bson::DateTime(date) => {
            Some(Some(Duration::from_millis(u64::try_from(date.timestamp_millis()).ok()?)))
        }
        Bson::Null => Some(None),
        _ => None,
    }
}

#[allow(clippy::option_option, reason = "a wrong type is not a missing owner")]
fn decode_owner(value: &Bson) -> Option<Option<Owner>> {
    match value {
        Bson::Binary(binary) => Some(Some(Owner::from_uuid(Uuid::from_slice(&binary.bytes).ok()?))),
        Bson::Null => Some(None),
        _ => None,
    }
}

fn decode_u64(value: &Bson) -> Option<u64> {
    match value {
        Bson::Int64(number) => u64::try_from(*number).ok(),
        Bson::Int32(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

fn moment_from_unix_time(since: Duration) -> Moment {
    Moment::default() + since
}
