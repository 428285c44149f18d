//! Converts between records and rows, and contains the SQL statements.
//!
//! Times are in nanoseconds: `expires` and `granted` on the clock of the row's `boot`, the others since the Unix epoch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnection, SqliteRow};
use sqlx::{AssertSqlSafe, Executor as _, Row as _};
use uuid::Uuid;

use super::error::{nothing_done, perhaps_done};
use crate::error::StoreError;
use crate::lease::{Holder, Owner};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::group;
use crate::store::rules::queue::GrantQueue;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

pub(super) const TABLE: &str = "\
create table lockattr_lock (
  lock_key blob primary key, owner blob, last_owner blob, token integer not null,
  expires integer, ttl integer not null, granted integer not null, boot text not null,
  granted_wall integer not null, window_end integer not null, idle_since integer not null,
  written integer not null, host text not null, pid integer not null, label text not null
) without rowid, strict";

const LOOK: &str = "select * from lockattr_lock where lock_key = ?";
const RELEASED: &str = "select 1 from lockattr_lock where lock_key = ? and expires is null";
const BEGIN: &str = "begin immediate; select * from lockattr_lock where lock_key = ?";
const SAVE: &str = "replace into lockattr_lock values (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
const SAVE_LAST: &str =
    "replace into lockattr_lock values (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?); commit";
const PAGE: &str = "\
select * from lockattr_lock where lock_key >= ? and lock_key < ? and expires is not null
order by lock_key limit ?";
const ANY_IDLE: &str = "\
select 1 from lockattr_lock
where idle_since <= ? and window_end <= ? and (expires is null or boot <> ? or expires <= ?) limit 1";
const OTHER_BOOTS: &str = "select 1 from lockattr_lock where boot <> ? and written > ? limit 1";
const COLLECT: &str = "\
delete from lockattr_lock where lock_key in (select lock_key from lockattr_lock
where idle_since <= ? and window_end <= ? and (expires is null or boot <> ? or expires <= ?) limit ?)";

/// The current time and boot ID, with which a row is read or written.
pub(super) struct Here<'a> {
    pub(super) at: ClockReading,
    pub(super) boot: &'a str,
}

/// Undecoded rows. Decoding is separate, so that the clock is read after the query.
pub(super) struct Rows(Vec<SqliteRow>);

impl Rows {
    pub(super) fn into_entries(self, clock: &Here<'_>) -> Result<BTreeMap<Arc<str>, RecordData>, StoreError> {
        self.0
            .iter()
            .map(|row| entry(row, clock))
            .collect::<Result<_, _>>()
            .map_err(|error| StoreError::refused(format!("corrupt lock record: {error}")))
    }
}

/// Takes the write lock and reads the rows of `keys`.
pub(super) async fn begin(sqlite: &mut SqliteConnection, keys: &[Arc<str>]) -> Result<Rows, sqlx::Error> {
    if keys.is_empty() {
        sqlite.execute("begin immediate").await?;
    }
    let mut rows = Vec::with_capacity(keys.len());
    let mut statement = BEGIN;
    for key in keys {
        rows.extend(sqlite.fetch_all(sqlx::query(statement).bind(key.as_bytes())).await?);
        statement = LOOK;
    }
    Ok(Rows(rows))
}

pub(super) async fn rollback(sqlite: &mut SqliteConnection) -> Result<(), StoreError> {
    sqlite.execute("rollback").await.map_err(nothing_done).map(drop)
}

/// Writes records and commits.
pub(super) async fn save(
    sqlite: &mut SqliteConnection,
    changes: &[(&Arc<str>, &RecordData)],
    clock: &Here<'_>,
) -> Result<(), StoreError> {
    let mut remaining = changes.len();
    for (key, entry) in changes {
        remaining -= 1;
        let statement = if remaining == 0 { SAVE_LAST } else { SAVE };
        let row = sqlx::query(statement)
            .bind(key.as_bytes())
            .bind(entry.owner.as_ref().map(|owner| &owner.as_uuid().as_bytes()[..]))
            .bind(entry.last_owner.as_ref().map(|owner| &owner.as_uuid().as_bytes()[..]))
            .bind(integer(entry.token))
            .bind(entry.expires.map(|expires| integer(expires.as_nanos())))
            .bind(nanos(entry.ttl))
            .bind(integer(entry.granted.as_nanos()))
            .bind(clock.boot)
            .bind(nanos(entry.granted_wall))
            .bind(nanos(entry.window_end))
            .bind(nanos(entry.idle_since))
            .bind(nanos(clock.at.wall))
            .bind(&entry.holder.host)
            .bind(i64::from(entry.holder.pid))
            .bind(&entry.holder.label);
        let classify = if remaining == 0 { perhaps_done } else { nothing_done };
        sqlite.execute(row).await.map_err(classify)?;
    }
    Ok(())
}

/// Reads the row of `key` without the write lock.
pub(super) async fn look(sqlite: &mut SqliteConnection, key: &str) -> Result<Rows, StoreError> {
    sqlite.fetch_all(sqlx::query(LOOK).bind(key.as_bytes())).await.map(Rows).map_err(nothing_done)
}

/// Whether `key` was released and has no new holder. Does not take the write lock.
pub(super) async fn is_released(sqlite: &mut SqliteConnection, key: &str) -> Result<bool, StoreError> {
    let row = sqlite.fetch_optional(sqlx::query(RELEASED).bind(key.as_bytes())).await;
    row.map(|row| row.is_some()).map_err(nothing_done)
}

/// Within the open transaction, takes the write lock of the attached database `schema` and reads the rows of
/// `keys`.
pub(super) async fn hold(
    sqlite: &mut SqliteConnection,
    schema: &str,
    keys: impl Iterator<Item = &str>,
) -> Result<Rows, sqlx::Error> {
    // Deletes nothing, so the commit has nothing to write to the disk.
    let take_write_lock = format!("delete from \"{schema}\".lockattr_lock where lock_key = x''");
    sqlite.execute(sqlx::query(AssertSqlSafe(take_write_lock)).persistent(false)).await?;
    let mut rows = Vec::new();
    for key in keys {
        let select = format!("select * from \"{schema}\".lockattr_lock where lock_key = ?");
        let select = sqlx::query(AssertSqlSafe(select)).persistent(false).bind(key.as_bytes());
        rows.extend(sqlite.fetch_all(select).await?);
    }
    Ok(Rows(rows))
}

/// Whether a process with another boot ID has written since this machine booted.
pub(super) async fn has_other_boots(
    sqlite: &mut SqliteConnection,
    clock: &Here<'_>,
) -> Result<bool, StoreError> {
    let row = sqlx::query(OTHER_BOOTS).bind(clock.boot).bind(nanos(booted(clock.at)));
    sqlite.fetch_optional(row).await.map(|row| row.is_some()).map_err(nothing_done)
}

/// Reads at most `limit` rows that are not released, ordered by key.
pub(super) async fn page(
    sqlite: &mut SqliteConnection,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Rows, StoreError> {
    let start = match after {
        // The first key after `after`.
        Some(after) if after >= prefix => [after.as_bytes(), &[0]].concat(),
        _ => prefix.as_bytes().to_vec(),
    };
    // No UTF-8 text contains this byte, so the range has exactly the keys that begin with the prefix.
    let end = [prefix.as_bytes(), &[0xFF]].concat();
    let query = sqlx::query(PAGE).bind(start).bind(end).bind(i64::try_from(limit).unwrap_or(i64::MAX));
    sqlite.fetch_all(query).await.map(Rows).map_err(nothing_done)
}

/// Removes at most `limit` free rows that have been idle for `retention`.
pub(super) async fn collect(
    sqlite: &mut SqliteConnection,
    clock: &Here<'_>,
    retention: Duration,
    limit: usize,
) -> Result<usize, StoreError> {
    let Some(idle_since) = clock.at.wall.checked_sub(retention) else { return Ok(0) };
    let idle = |statement| {
        sqlx::query(statement)
            .bind(nanos(idle_since))
            .bind(nanos(clock.at.wall))
            .bind(clock.boot)
            .bind(integer(clock.at.now.as_nanos()))
    };
    // There is usually nothing to remove, so check first without taking the write lock.
    if sqlite.fetch_optional(idle(ANY_IDLE)).await.map_err(nothing_done)?.is_none() {
        return Ok(0);
    }
    let removal = idle(COLLECT).bind(i64::try_from(limit).unwrap_or(i64::MAX));
    let done = sqlite.execute(removal).await.map_err(perhaps_done)?;
    Ok(usize::try_from(done.rows_affected()).unwrap_or(usize::MAX))
}

fn entry(row: &SqliteRow, clock: &Here<'_>) -> Result<(Arc<str>, RecordData), sqlx::Error> {
    let key: &[u8] = row.try_get("lock_key")?;
    let key = std::str::from_utf8(key).map_err(|error| sqlx::Error::Decode(error.into()))?;
    let mut entry = RecordData {
        owner: owner(row, "owner")?,
        last_owner: owner(row, "last_owner")?,
        token: number(row, "token")?,
        expires: row.try_get::<Option<i64>, _>("expires")?.map(unsigned).transpose()?.map(Moment::from_nanos),
        ttl: duration(row, "ttl")?,
        granted: Moment::from_nanos(number(row, "granted")?),
        granted_wall: duration(row, "granted_wall")?,
        window_end: duration(row, "window_end")?,
        idle_since: duration(row, "idle_since")?,
        holder: Arc::new(Holder {
            host: row.try_get("host")?,
            pid: u32::try_from(row.try_get::<i64, _>("pid")?).unwrap_or_default(),
            label: row.try_get("label")?,
        }),
        queue: GrantQueue::default(),
    };
    if row.try_get::<&str, _>("boot")? != clock.boot {
        translate(&mut entry, duration(row, "written")?, clock.at);
    }
    Ok((Arc::from(key), entry))
}

/// Converts a record from another boot to this boot's clock, using the wall clock.
///
/// Locks that were held when the machine went down are free. But if the record was written after this boot began,
/// another kernel is using the file too. The lock then stays held until its lease expires, for at most one TTL: the
/// remaining time is capped later, in case the wall clock was set back.
fn translate(entry: &mut RecordData, written: Duration, at: ClockReading) {
    // A group's members expire at different times. If only minimum holds remain, `idle_since` is the end of the last
    // one.
    let end =
        if group::has_only_min_holds(entry) { entry.idle_since } else { written.saturating_add(entry.ttl) };
    let remaining = end.saturating_sub(at.wall);
    entry.expires = match entry.expires {
        // Minimum holds survive a reboot, unless the key also had an active holder.
        Some(_) if entry.owner.is_some() && !group::has_only_min_holds(entry) && written < booted(at) => {
            Some(Moment::default())
        }
        Some(_) => Some(at.now + remaining),
        None => None,
    };
    entry.granted = at.now - at.wall.saturating_sub(entry.granted_wall);
}

/// When this machine was booted, by the wall clock.
fn booted(at: ClockReading) -> Duration {
    at.wall.saturating_sub(at.now.since(Moment::default()))
}

fn owner(row: &SqliteRow, column: &str) -> Result<Option<Owner>, sqlx::Error> {
    row.try_get::<Option<&[u8]>, _>(column)?
        .map(|bytes| Uuid::from_slice(bytes).map(Owner::from_uuid))
        .transpose()
        .map_err(|error| sqlx::Error::Decode(error.into()))
}

fn number(row: &SqliteRow, column: &str) -> Result<u64, sqlx::Error> {
    // The driver would decode null as zero, which makes a held lock look free.
    let number: Option<i64> = row.try_get(column)?;
    unsigned(number.ok_or_else(|| sqlx::Error::Decode(format!("`{column}` is null").into()))?)
}

fn duration(row: &SqliteRow, column: &str) -> Result<Duration, sqlx::Error> {
    number(row, column).map(Duration::from_nanos)
}

fn unsigned(number: i64) -> Result<u64, sqlx::Error> {
    u64::try_from(number)
        .map_err(|_| sqlx::Error::Decode("a lock record has a negative time or token".into()))
}

fn integer(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}
