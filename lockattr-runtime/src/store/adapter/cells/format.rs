//! The byte encoding of a record: one line of space-separated fields, followed by the holder's label.
//!
//! ```text
//! lockattr 1 STAMP AT OWNER LAST_OWNER TOKEN EXPIRES TTL GRANTED GRANTED_WALL WINDOW_END IDLE_SINCE PID HOST
//! LABEL
//! ```
//!
//! `1` is the format version. `STAMP` is unique to each write. `AT` is the record's own time at that write, and
//! monotonic times are on the same clock. All times are in nanoseconds, and `-` means none.
//!
//! `OWNER` and `LAST_OWNER` are those of the last two grants, and `TOKEN` is the last one issued. `GRANTED` and `EXPIRES`
//! bound the hold. `GRANTED_WALL`, `WINDOW_END` and `IDLE_SINCE` are Unix times. Every later release must read format 1.
//!
//! Invariant: encoding round-trips, and bytes in any other format are rejected.

use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use crate::error::StoreError;
use crate::lease::{Holder, Owner};
use crate::store::rules::group;
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

const MAGIC: &str = "lockattr";
const FORMAT_VERSION: &str = "1";
const NONE_PLACEHOLDER: &str = "-";
const FIELDS_BEFORE_HOST: usize = 14;

/// A record, with the metadata of its last write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    /// Unique to each write. Nil for a missing key.
    pub(super) stamp: Uuid,
    /// The time of that write, on the record's own clock.
    pub(crate) at: Moment,
    pub(crate) record: RecordData,
}

pub(crate) fn encode(stored: &StoredRecord) -> Vec<u8> {
    let StoredRecord { stamp, at, record } = stored;
    let owner = |owner: Option<Owner>| {
        owner.map_or(NONE_PLACEHOLDER.to_owned(), |owner| owner.as_uuid().simple().to_string())
    };
    let expires = record.expires.map_or(NONE_PLACEHOLDER.to_owned(), |end| end.as_nanos().to_string());
    let [ttl, granted_wall, window_end, idle_since] =
        [record.ttl, record.granted_wall, record.window_end, record.idle_since]
            .map(|span| u64::try_from(span.as_nanos()).unwrap_or(u64::MAX));
    let Holder { host, pid, label } = &*record.holder;
    let host = host.replace(char::is_control, " ");
    format!(
        "{MAGIC} {FORMAT_VERSION} {} {} {} {} {} {expires} {ttl} {} {granted_wall} {window_end} {idle_since} {pid} {host}\n{label}",
        stamp.simple(),
        at.as_nanos(),
        owner(record.owner),
        owner(record.last_owner),
        record.token,
        record.granted.as_nanos(),
    )
    .into_bytes()
}

/// Parses the bytes of a cell. Empty bytes decode as the record of a key that was never used.
pub(crate) fn decode(bytes: &[u8]) -> Result<StoredRecord, StoreError> {
    if bytes.is_empty() {
        return Ok(StoredRecord { stamp: Uuid::nil(), at: Moment::default(), record: RecordData::default() });
    }
    let text = std::str::from_utf8(bytes).unwrap_or_default();
    let mut fields = text.split(' ');
    match (fields.next(), fields.next()) {
        (Some(MAGIC), Some(FORMAT_VERSION)) => {}
        (Some(MAGIC), Some(number)) if number.parse::<u32>().is_ok() => {
            return Err(StoreError::refused(format!(
                "the key's record has format {number}, but this version reads format {FORMAT_VERSION}; upgrade lockattr"
            )).not_retryable());
        }
        _ => {
            return Err(StoreError::refused(
                "the key contains data that lockattr did not write; use a different key or prefix",
            )
            .not_retryable());
        }
    }
    parse_fields(text).ok_or_else(|| {
        StoreError::refused("the key's record is corrupt; delete it once no process holds the lock")
            .not_retryable()
    })
}

/// How long the leases or the timer in `bytes` last after their write. `None` for a free key or a minimum hold.
pub(crate) fn duration_from_write(bytes: &[u8]) -> Option<Duration> {
    let StoredRecord { at, record, .. } = decode(bytes).ok()?;
    let span = match record.owner {
        Some(_) if !group::has_only_min_holds(&record) => record.remaining(at),
        None if record.token == 0 => record.ttl,
        _ => Duration::ZERO,
    };
    Some(span).filter(|span| !span.is_zero())
}

fn parse_fields(text: &str) -> Option<StoredRecord> {
    let (line, label) = text.split_once('\n')?;
    let fields: Vec<_> = line.splitn(FIELDS_BEFORE_HOST + 1, ' ').collect();
    let [_, _, stamp, at, owner, last, token, expires, ttl, granted, wall, window, idle, pid, host] =
        fields[..]
    else {
        return None;
    };

    let id = |word| match word {
        NONE_PLACEHOLDER => Some(None),
        word => Uuid::try_parse(word).ok().map(|id| Some(Owner::from_uuid(id))),
    };
    let moment = |word: &str| word.parse().ok().map(Moment::from_nanos);
    let span = |word: &str| word.parse().ok().map(Duration::from_nanos);

    let record = RecordData {
        owner: id(owner)?,
        last_owner: id(last)?,
        token: token.parse().ok()?,
        expires: if expires == NONE_PLACEHOLDER { None } else { Some(moment(expires)?) },
        ttl: span(ttl)?,
        granted: moment(granted)?,
        granted_wall: span(wall)?,
        window_end: span(window)?,
        idle_since: span(idle)?,
        holder: Arc::new(Holder::new(host, pid.parse().ok()?, label)),
        queue: GrantQueue::default(),
    };

    Some(StoredRecord { stamp: Uuid::try_parse(stamp).ok()?, at: moment(at)?, record })
}
