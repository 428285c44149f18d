//! Records as both dialects return them. Times are microseconds of the server's clock since 1970.

use std::sync::Arc;
use std::time::Duration;

use sqlx::{ColumnIndex, Database, Decode, Type};
use uuid::Uuid;

use crate::error::StoreError;
use crate::lease::{Holder, Owner, Record};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// One record, and the time when it was read.
#[derive(Debug)]
pub(crate) struct RecordRow {
    pub(crate) key: Arc<str>,
    pub(crate) record: RecordData,
    pub(crate) read_at: ClockReading,
}

impl RecordRow {
    /// Decodes the columns `lock_key`, `owner`, `last_owner`, `token`, `expires_us`, `ttl_us`, `granted_us`,
    /// `window_us`, `idle_us`, `host`, `pid`, `label` and `at_us`. Keys, owners, hosts and labels are hex-encoded.
    pub(crate) fn decode<R>(row: &R) -> Result<Self, StoreError>
    where
        R: sqlx::Row,
        for<'a> &'a str: ColumnIndex<R>,
        for<'a> Option<&'a str>: Decode<'a, R::Database>,
        for<'a> &'a str: Type<R::Database>,
        for<'a> Option<i64>: Decode<'a, R::Database>,
        i64: Type<R::Database>,
        R::Database: Database<Row = R>,
    {
        let number = |column: &str| row.try_get::<Option<i64>, _>(column).map_err(corrupt_record_error);
        let bytes = |column: &str| -> Result<Option<Vec<u8>>, StoreError> {
            let Some(digits) = row.try_get::<Option<&str>, _>(column).map_err(corrupt_record_error)? else {
                return Ok(None);
            };
            data_encoding::HEXLOWER_PERMISSIVE
                .decode(digits.as_bytes())
                .map(Some)
                .map_err(corrupt_record_error)
        };
        let text = |column: &str| -> Result<String, StoreError> {
            String::from_utf8(bytes(column)?.unwrap_or_default()).map_err(corrupt_record_error)
        };
        let owner = |column: &str| -> Result<Option<Owner>, StoreError> {
            let owner = bytes(column)?.map(|bytes| Uuid::from_slice(&bytes).map(Owner::from_uuid));
            owner.transpose().map_err(corrupt_record_error)
        };
        let span =
            |column: &str| number(column).map(|micros| duration_from_micros(micros.unwrap_or_default()));

        let key = text("lock_key")?;
        // Reject missing values in these columns, because defaulting them to zero would make a held lock look free. A
        // row without a key stands for a missing record, and has only the server's time.
        let required: &[&str] = if key.is_empty() { &["at_us"] } else { &["at_us", "token", "ttl_us"] };
        for column in required {
            if number(column)?.is_none_or(i64::is_negative) {
                return Err(corrupt_record_error(format_args!("`{column}` is null or negative")));
            }
        }

        let entry = RecordData {
            owner: owner("owner")?,
            last_owner: owner("last_owner")?,
            token: to_unsigned_or_zero(number("token")?.unwrap_or_default()),
            expires: number("expires_us")?.map(moment_from_micros),
            ttl: span("ttl_us")?,
            granted: moment_from_micros(number("granted_us")?.unwrap_or_default()),
            granted_wall: span("granted_us")?,
            window_end: span("window_us")?,
            idle_since: span("idle_us")?,
            holder: Arc::new(Holder {
                host: text("host")?,
                pid: u32::try_from(number("pid")?.unwrap_or_default()).unwrap_or_default(),
                label: text("label")?,
            }),
            queue: GrantQueue::default(),
        };

        let at = number("at_us")?.unwrap_or_default();
        Ok(Self {
            key: key.into(),
            record: entry,
            read_at: ClockReading { now: moment_from_micros(at), wall: duration_from_micros(at) },
        })
    }

    /// Whether the row contains a record. For a key without a record, some statements still return a row that has only
    /// the server's time.
    pub(crate) fn has_record(&self) -> bool {
        !self.key.is_empty()
    }

    pub(crate) fn into_record(self) -> Record {
        self.record.to_record(self.key, self.read_at)
    }
}

fn corrupt_record_error(error: impl std::fmt::Display) -> StoreError {
    StoreError::refused(format!("a record of the table cannot be read: {error}")).not_retryable()
}

fn to_unsigned_or_zero(number: i64) -> u64 {
    u64::try_from(number).unwrap_or_default()
}

fn duration_from_micros(micros: i64) -> Duration {
    Duration::from_micros(to_unsigned_or_zero(micros))
}

fn moment_from_micros(micros: i64) -> Moment {
    Moment::default() + duration_from_micros(micros)
}

/// Converts a duration to whole microseconds for use in SQL. The result is capped at 1,000 years, which both servers
/// can add to the current time without overflow.
pub(crate) fn capped_micros(span: Duration) -> i64 {
    const MAX_MICROS: i64 = 1000 * 365 * 24 * 60 * 60 * 1_000_000;
    i64::try_from(span.as_micros()).unwrap_or(MAX_MICROS).min(MAX_MICROS)
}

/// Converts to the server's microseconds since 1970, as in [`RecordRow`], rounding up.
pub(crate) fn to_unix_micros(moment: Moment) -> i64 {
    i64::try_from(moment.as_nanos().div_ceil(1000)).unwrap_or(i64::MAX)
}

/// Hex-encodes `bytes`, so that they need no escaping in any dialect or under any setting.
pub(crate) fn hex_encode(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
}
