//! The statements that list and collect records.

use std::time::Duration;

use super::{BEGIN, CLOCK, COLUMNS, NOW_US, text_literal};
use crate::lease::one_off_retention;
use crate::store::support::sql::{TableName, capped_micros};

/// Builds a query for one page of a listing. Index scans are disabled because they would fetch a table page for
/// every free record, whereas other scans read each page once.
pub(crate) fn list_page_sql(
    table: &TableName,
    range: &str,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
    recent: Option<Duration>,
) -> String {
    let limit = i64::try_from(limit).unwrap_or(i64::MAX);
    // The subquery reads the clock once instead of once per row.
    let or_recent = recent.map_or(String::new(), |recent| {
        format!(" or l.token >= (select {NOW_US} - {})", capped_micros(recent))
    });
    let after = after.map_or(String::new(), |after| format!(" and l.lock_key > {}", text_literal(after)));
    format!(
        "{BEGIN}set local enable_indexscan = off; select {COLUMNS} from {} l \
         where {range} and (l.expires_at is not null and l.expires_at > {CLOCK}{or_recent}) \
         and l.lock_key >= {prefix} and starts_with(l.lock_key, {prefix}){after} \
         order by l.lock_key limit {limit}",
        table.quoted(),
        prefix = text_literal(prefix),
    )
}

/// Builds a query for the number of pages in the table. It returns zero before PostgreSQL 14, which would read all of
/// them for each range.
pub(crate) fn count_pages_sql(table: &TableName) -> String {
    format!(
        "{BEGIN}select case when current_setting('server_version_num')::int >= 140000 \
         then pg_relation_size('{}') / current_setting('block_size')::int else 0 end as pages",
        table.quoted()
    )
}

fn unused_record_condition_sql(retention: Duration) -> String {
    // A subquery reads the clock once instead of once per row.
    let ago = |micros: i64| format!("(select {CLOCK} - {micros} * interval '1 microsecond')");
    format!(
        "l.idle_since <= case when l.ttl_us = 0 and l.last_owner is not null and l.token between 1 and (select {NOW_US}) \
         then {} else {} end \
         and (l.expires_at is null or l.expires_at <= {CLOCK}) and (l.window_until is null or l.window_until <= {CLOCK})",
        ago(capped_micros(one_off_retention(retention))),
        ago(capped_micros(retention)),
    )
}

pub(crate) fn select_unused_keys_sql(
    table: &TableName,
    retention: Duration,
    range: &str,
    limit: usize,
) -> String {
    format!(
        "{BEGIN}select encode(convert_to(l.lock_key, 'UTF8'), 'hex') from {} l where {range} and {} limit {limit}",
        table.quoted(),
        unused_record_condition_sql(retention)
    )
}

/// Builds SQL that deletes the records of the hex-encoded `keys` that are still unused.
pub(crate) fn delete_unused_records_sql(table: &TableName, retention: Duration, keys: &[String]) -> String {
    let table = table.quoted();
    format!(
        "{BEGIN}delete from {table} where lock_key = any(array(select l.lock_key from {table} l where l.lock_key = \
         any(array(select convert_from(decode(unnest('{{{}}}'::text[]), 'hex'), 'UTF8'))) and {} \
         for update skip locked)) returning 1 as removed",
        keys.join(","),
        unused_record_condition_sql(retention)
    )
}
