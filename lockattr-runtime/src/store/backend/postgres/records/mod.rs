//! Reads and replaces rows, for the steps of `rules::ops`.
//!
//! Invariant: a row is recognised by its `xmin`, which every write changes, whatever program made it, and by its lease,
//! because the server reuses the id of a transaction that it lost in a crash.

mod batch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sqlx::Row as _;
use sqlx::postgres::PgRow;

use super::codec::{unexpected, unreadable};
use super::queries::{self, ALONE, COLUMNS, LONGEST_WAIT_TO_ACQUIRE, alone, text, uuid};
use super::{PostgresStore, error};
use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, FencingToken, Lease, Owner, Released};
use crate::store::adapter::cas::{Lines, ROUNDS, Records, Replaced, Seen, Taken, overtaken};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::ops::{self, Acquire, News, Relies, Request as _};
use crate::store::support::batch::{Route, Verb, release, route};
use crate::store::support::sql::{Row, Table, Urgency, clock_us, micros};

/// `None` if the key has no row.
type Version = Option<String>;

impl PostgresStore {
    /// The records of `keys`, in this order.
    pub(super) async fn look(
        &self,
        urgency: Urgency,
        keys: &[&str],
    ) -> Result<Vec<Seen<Version>>, StoreError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        // A table that is locked, as for maintenance, would otherwise keep the connection until it is free.
        let text = patient(urgency) + &read(&self.0.table, keys);
        self.run(urgency, text).await?.iter().map(seen).collect()
    }

    /// Sends statements that return a row for each record that they have replaced.
    async fn change(&self, urgency: Urgency, text: String) -> Result<Replaced, StoreError> {
        match self.ask(urgency, text).await {
            Ok(rows) if rows.is_empty() => Ok(Replaced::Overtaken),
            Ok(_) => Ok(Replaced::Done),
            Err(failed) if error::is_overtaken(&failed) => Ok(Replaced::Overtaken),
            Err(failed) => {
                let is_locked = error::is_locked(&failed);
                let error = self.explain(failed).await;
                if is_locked { Ok(Replaced::Pinned(error)) } else { Err(error) }
            }
        }
    }

    /// Runs `rule` on the records of several keys: reads all in one request, and replaces all or none in another.
    async fn step_all<T: Send>(
        &self,
        urgency: Urgency,
        leases: &[Lease],
        rule: impl Fn(&mut [Entry], Reading) -> Result<(T, Vec<News>), StoreError> + Sync,
        is_grant: impl Fn(&T) -> bool + Sync,
        while_pinned: impl Fn(&[Seen<Version>]) -> Option<T> + Sync,
    ) -> Result<T, StoreError> {
        let keys: Vec<_> = leases.iter().map(|lease| &*lease.key).collect();
        for _ in 0..ROUNDS {
            let all = self.look(urgency, &keys).await?;
            let at = all.last().map(|seen| seen.at).unwrap_or_default();
            let mut records: Vec<_> = all.iter().map(|seen| seen.record.clone()).collect();
            let (answer, news) = rule(&mut records, at)?;
            // As in `must_write`, a lease that was granted before is written once more.
            let writes_all = is_grant(&answer);
            let changes = leases
                .iter()
                .zip(&all)
                .zip(&records)
                .filter(|((_, seen), after)| writes_all || seen.record != **after);
            let texts = changes.map(|((lease, seen), after)| {
                let tells = self.0.notifies && news.contains(&News::Freed(Arc::clone(&lease.key)));
                // If another caller has changed one of the records, the error undoes the rest.
                let text = format!(
                    "with done as ({}) select (case when count(*) = 1 then '1' else 'lockattr: another caller was faster \
                     with one of several keys, so it tries again' end)::int from done; ",
                    replace(&self.0.table, &lease.key, seen, after, tells)
                );
                (&lease.key, text)
            });
            // In this order no two callers wait for each other.
            let texts: BTreeMap<_, _> = texts.collect();
            if texts.is_empty() {
                return Ok(answer);
            }
            let text = texts.into_values().fold(patient(urgency), |all, text| all + &text);
            match self.change(urgency, text).await? {
                Replaced::Done => return Ok(answer),
                Replaced::Overtaken => {}
                Replaced::Pinned(error) => return while_pinned(&all).ok_or(error),
            }
        }
        Err(overtaken())
    }

    pub(super) async fn acquire_all(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        let urgency = leases.first().map_or(Urgency::InLine, |lease| Urgency::Acquire(lease.owner));
        let pinned = |all: &[Seen<Version>]| {
            let refusals =
                leases.iter().zip(all).map(|(lease, seen)| Acquire(lease).while_pinned(&seen.record));
            refusals.enumerate().find_map(|(index, refusal)| match refusal? {
                Acquired::Taken { remaining, holder, .. } => {
                    Some(AcquiredMany::Taken { index, remaining, holder })
                }
                _ => None,
            })
        };
        let rule = |records: &mut [Entry], at| ops::acquire_many(records, leases, at);
        let is_grant = |answer: &AcquiredMany| matches!(answer, AcquiredMany::Granted { .. });
        self.step_all(urgency, leases, rule, is_grant, pinned).await
    }

    pub(super) async fn release_all(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        let urgency = leases.first().map_or(Urgency::InLine, |lease| Urgency::Release(lease.owner));
        let rule = |records: &mut [Entry], at| ops::release_many(records, leases, keep, at);
        self.step_all(urgency, leases, rule, |_| false, |_| None).await
    }
}

fn seen(row: &PgRow) -> Result<Seen<Version>, StoreError> {
    let version = row.try_get("version").map_err(unreadable)?;
    let Row { entry: record, at, .. } = Row::read(row)?;
    Ok(Seen { record, version, at })
}

impl Records for (&PostgresStore, Urgency) {
    type Version = Version;

    const WINDOW: Duration = Duration::from_micros(1);

    fn lines(&self) -> &Lines {
        &self.0.0.connections.groups
    }

    /// A lease that was granted before may not have reached the replicas. This request then waits until it has.
    fn must_write(&self, _key: &str, _seen: &Seen<Version>, relies: Relies) -> bool {
        relies == Relies::Time
    }

    async fn read(&self, key: &str) -> Result<Seen<Version>, StoreError> {
        self.0.look(self.1, &[key]).await?.pop().ok_or_else(unexpected)
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Seen<Version>,
        after: &Entry,
        news: Option<&News>,
    ) -> Result<Replaced, StoreError> {
        let (store, urgency) = *self;
        let tells = store.0.notifies && matches!(news, Some(News::Freed(_)));
        let text = patient(urgency) + &replace(&store.0.table, key, seen, after, tells);
        store.change(urgency, text).await
    }

    async fn take(&self, lease: &Lease) -> Result<Taken<Version>, StoreError> {
        let (store, urgency) = *self;
        let _in_progress = match route(store, Verb::Acquire, lease).await? {
            Route::Batched(applied) => return Ok(Ok(applied.grant(lease))),
            Route::Alone(in_progress) => in_progress,
        };
        let rows = store.run(urgency, queries::take(&store.0.table, lease)).await?;
        let row = rows.first().ok_or_else(unexpected)?;
        if let Some(last) = row.try_get::<Option<i64>, _>("granted").map_err(unreadable)? {
            let first = last - (i64::from(lease.tokens.max(1)) - 1);
            let token = FencingToken::new(u64::try_from(first).unwrap_or_default());
            return Ok(Ok(Acquired::Granted { token, remaining: lease.ttl }));
        }
        // If the record was free or missing, another caller was faster, and it has to be read again.
        let expires: Option<i64> = row.try_get("expires_us").map_err(unreadable)?;
        Ok(Err(expires.map(|_| seen(row)).transpose()?))
    }

    async fn prolong(&self, lease: &Lease) -> Result<Option<Duration>, StoreError> {
        let (store, urgency) = *self;
        let _in_progress = match route(store, Verb::Renew, lease).await? {
            Route::Batched(applied) => return Ok(Some(applied.remaining)),
            Route::Alone(in_progress) => in_progress,
        };
        let rows = store.run(urgency, queries::prolong(&store.0.table, lease)).await?;
        Ok((!rows.is_empty()).then_some(lease.ttl))
    }

    async fn give_back(&self, lease: &Lease) -> Result<Option<Released>, StoreError> {
        release(self.0, lease).await
    }
}

/// The beginning of a request for records, which may be locked.
fn patient(urgency: Urgency) -> String {
    if let Urgency::Acquire(_) = urgency { alone(LONGEST_WAIT_TO_ACQUIRE) } else { ALONE.to_owned() }
}

/// Reads a row for each key, with the server's time. If a key has no record, its row has only the time.
fn read(table: &Table, keys: &[&str]) -> String {
    let asked: Vec<_> = keys.iter().enumerate().map(|(n, key)| format!("({n}, {})", text(key))).collect();
    format!(
        "select {COLUMNS}, l.xmin::text as version from (values {}) a (n, asked) \
         left join {} l on l.lock_key = a.asked order by a.n",
        asked.join(", "),
        table.quoted(),
    )
}

/// Puts `after` in the place of the record that was seen. Returns a row if that was still there.
fn replace(table: &Table, key: &str, seen: &Seen<Version>, after: &Entry, tells: bool) -> String {
    let owner = |owner: Option<Owner>| owner.map_or("null::uuid".to_owned(), uuid);
    let time = |since: i64| format!("to_timestamp(0) + {since} * interval '1 microsecond'");
    let window = (!after.window_end.is_zero()).then(|| time(micros(after.window_end)));
    let values = [
        ("owner", owner(after.owner)),
        ("last_owner", owner(after.last_owner)),
        ("token", after.token.to_string()),
        ("ttl_us", micros(after.ttl).to_string()),
        ("expires_at", after.expires.map_or("null".to_owned(), |end| time(clock_us(end)))),
        ("granted_at", time(clock_us(after.granted))),
        ("window_until", window.unwrap_or("null".to_owned())),
        ("idle_since", time(micros(after.idle_since))),
        ("host", text(&after.holder.host)),
        ("pid", after.holder.pid.to_string()),
        ("label", text(&after.holder.label)),
    ];
    let (table, key) = (table.quoted(), text(key));
    let Some(version) = &seen.version else {
        let (names, values): (Vec<_>, Vec<_>) = values.into_iter().unzip();
        let (names, values) = (names.join(", "), values.join(", "));
        return format!(
            "insert into {table} (lock_key, {names}) values ({key}, {values}) \
             on conflict (lock_key) do nothing returning 1 as done"
        );
    };
    let values = values.map(|(name, value)| format!("{name} = {value}")).join(", ");
    format!(
        "update {table} l set {values} where l.lock_key = {key} and l.xmin = '{version}'::xid and l.token = {token} \
         and l.owner is not distinct from {owner} \
         and (extract(epoch from l.expires_at) * 1000000)::bigint is not distinct from {expires} \
         returning 1 as done{}",
        queries::told(tells),
        token = seen.record.token,
        owner = owner(seen.record.owner),
        expires = seen.record.expires.map_or("null".to_owned(), |end| clock_us(end).to_string()),
    )
}
