//! Reads and replaces rows, for the steps of `rules::ops`.

mod batch;

use std::time::Duration;

use super::queries::{self, DONE, EPOCH, bytes, columns, lock, make, since_1970, uuid};
use super::{MySqlStore, done, error, unexpected};
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Lease, Owner, Released};
use crate::store::adapter::cas::{Lines, Records, Replaced, Seen, Taken};
use crate::store::rules::entry::Entry;
use crate::store::rules::ops::{News, Relies};
use crate::store::support::batch::{Route, Verb, release, route};
use crate::store::support::sql::{Row, Table, Urgency, clock_us, micros};

impl Records for (&MySqlStore, Urgency) {
    /// Whether the key has a row. Its fields tell one state from the next.
    type Version = bool;

    const WINDOW: Duration = Duration::from_micros(1);

    fn lines(&self) -> &Lines {
        &self.0.0.connections.groups
    }

    /// A semi-synchronous primary can expose a commit that no replica has yet. Another write waits for both.
    fn must_write(&self, _key: &str, _seen: &Seen<bool>, relies: Relies) -> bool {
        relies == Relies::Time
    }

    async fn read(&self, key: &str) -> Result<Seen<bool>, StoreError> {
        let (store, urgency) = *self;
        let rows = store.run(urgency, read(&store.0.table, key)).await?;
        Ok(seen(Row::read(rows.first().ok_or_else(unexpected)?)?))
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Seen<bool>,
        after: &Entry,
        _: Option<&News>,
    ) -> Result<Replaced, StoreError> {
        let (store, urgency) = *self;
        let table = &store.0.table;
        // The lease of the owner before has run out, and a transaction that pins it may last for long.
        let takes_over =
            seen.record.owner.is_some() && after.owner.is_some() && after.owner != seen.record.owner;
        let locked = if takes_over { lock(table, std::iter::once(key)) } else { String::new() };
        match store.ask(urgency, locked + &replace(table, key, seen, after)).await {
            Ok(rows) if done(&rows, "done")? > 0 => Ok(Replaced::Done),
            Ok(_) => Ok(Replaced::Overtaken),
            // Another caller creates the same record at this moment.
            Err(failed) if error::is_deadlock(&failed) => Ok(Replaced::Overtaken),
            Err(failed) => {
                let is_locked = error::is_locked(&failed);
                let error = error::of_request(failed, table);
                if is_locked { Ok(Replaced::Pinned(error)) } else { Err(error) }
            }
        }
    }

    async fn take(&self, lease: &Lease) -> Result<Taken<bool>, StoreError> {
        let (store, urgency) = *self;
        let _in_progress = match route(store, Verb::Acquire, lease).await? {
            Route::Batched(applied) => return Ok(Ok(applied.grant(lease))),
            Route::Alone(in_progress) => in_progress,
        };
        let rows = match store.ask(urgency, queries::take(&store.0.table, lease)).await {
            Ok(rows) => rows,
            // Another caller creates the same record at this moment.
            Err(failed) if error::is_deadlock(&failed) => return Ok(Err(None)),
            Err(failed) => return Err(error::of_request(failed, &store.0.table)),
        };
        let last = done(&rows, "granted")?;
        if last > 0 {
            let first = last - (i64::from(lease.tokens.max(1)) - 1);
            let token = FencingToken::new(u64::try_from(first).unwrap_or_default());
            return Ok(Ok(Acquired::Granted { token, remaining: lease.ttl }));
        }
        let [row, _] = &rows[..] else { return Ok(Err(None)) };
        // If the record was free, another caller was faster, and it is another one by now.
        Ok(Err(Some(seen(Row::read(row)?)).filter(|seen| seen.record.expires.is_some())))
    }

    async fn prolong(&self, lease: &Lease) -> Result<Option<Duration>, StoreError> {
        let (store, urgency) = *self;
        let _in_progress = match route(store, Verb::Renew, lease).await? {
            Route::Batched(applied) => return Ok(Some(applied.remaining)),
            Route::Alone(in_progress) => in_progress,
        };
        let rows = store.run(urgency, queries::prolong(&store.0.table, lease)).await?;
        Ok((done(&rows, "done")? > 0).then_some(lease.ttl))
    }

    async fn give_back(&self, lease: &Lease) -> Result<Option<Released>, StoreError> {
        release(self.0, lease).await
    }
}

pub(super) fn seen(row: Row) -> Seen<bool> {
    Seen { version: row.exists(), record: row.entry, at: row.at }
}

/// The record and the server's time. If there is no record, the row has only the time.
pub(super) fn read(table: &Table, key: &str) -> String {
    format!(
        "select {} from (select 1) one left join {} on lock_key = {}",
        columns(),
        table.quoted(),
        bytes(key)
    )
}

/// Puts `after` in the place of the record that was seen; `done` in the last row says whether that was still there. If
/// there was no record, a free one is created first, as for an acquisition.
fn replace(table: &Table, key: &str, seen: &Seen<bool>, after: &Entry) -> String {
    let before = &seen.record;
    let owner = |owner: Option<Owner>| owner.map_or("null".to_owned(), uuid);
    let time = |since: i64| format!("{EPOCH} + interval {since} microsecond");
    // An `update` that changes nothing is not replicated, and so waits for no acknowledgement.
    let idle = if after == before {
        "idle_since + interval 1 microsecond".to_owned()
    } else {
        time(micros(after.idle_since))
    };
    let making = if seen.version { String::new() } else { make(table, key, "") };
    format!(
        "{making}update {table} set last_owner = {last_owner}, token = {new_token}, ttl_us = {ttl}, \
         granted_at = {granted}, window_until = {window}, idle_since = {idle}, host = {host}, pid = {pid}, label = {new_label}, \
         expires_at = {new_expires}, owner = {new_owner} \
         where lock_key = {key} and owner <=> {owner} and token = {token} and label = {label} \
         and {expires_us} <=> {expires}; \
         {DONE}",
        table = table.quoted(),
        last_owner = owner(after.last_owner),
        new_token = after.token,
        ttl = micros(after.ttl),
        granted = time(clock_us(after.granted)),
        window = if after.window_end.is_zero() { "null".to_owned() } else { time(micros(after.window_end)) },
        host = bytes(&after.holder.host),
        pid = after.holder.pid,
        new_label = bytes(&after.holder.label),
        new_expires = after.expires.map_or("null".to_owned(), |end| time(clock_us(end))),
        new_owner = owner(after.owner),
        key = bytes(key),
        owner = owner(before.owner),
        token = before.token,
        label = bytes(&before.holder.label),
        expires_us = since_1970("expires_at"),
        expires = before.expires.map_or("null".to_owned(), |end| clock_us(end).to_string()),
    )
}
