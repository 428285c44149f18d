//! The marker's statements. The epoch is the timeline, and `host` is the time at which the server had started.

use sqlx::Row as _;
use sqlx::error::DatabaseError;
use sqlx::postgres::{PgRow, Postgres};

use super::prepared::is_fatal;
use crate::store::backend::postgres::error::UNDEFINED_TABLE;
use crate::store::backend::postgres::queries::{ACQUIRE_LOCK_TIMEOUT, REPLICAS, begin_with_lock_timeout_sql};
use crate::store::support::sql::{MarkerQueries, MarkerRequest, TableName};

/// The key has the cluster's identifier, so that a dump which is restored elsewhere has no marker.
const KEY_PREFIX: &str = "E'\\x01server:'";
const CLUSTER: &str = "(select system_identifier from pg_control_system())";
const TIMELINE: &str = "('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::bigint";
const START: &str = "extract(epoch from pg_postmaster_start_time())::bigint::text";
const IS_SYNCHRONOUS: &str = "(current_setting('synchronous_standby_names') <> '' \
    and current_setting('synchronous_commit') not in ('off', 'local'))";
/// A holder may spend five seconds on a silent host. After a failed login, `PgBouncer` keeps it out for fifteen. A pooler
/// shows by not passing on the driver's settings.
const GRACE_US: &str = "(select case count(*) when 2 then 10000000 else 20000000 end from pg_settings \
    where name in ('DateStyle', 'TimeZone') and source = 'client')";
const IS_IN_GRACE: &str =
    "(clock_timestamp() between l.granted_at and l.granted_at + l.ttl_us * interval '1 microsecond')";
const VALUES: &str = "l.pid as epoch, l.ttl_us / 1000 as grace_ms, \
    (extract(epoch from l.granted_at) * 1000)::bigint as since_ms, \
    (extract(epoch from clock_timestamp() - l.granted_at) * 1000)::bigint as age_ms, \
    (l.idle_since > clock_timestamp() + interval '1 min')::int::bigint as is_replicated";
/// The classes of errors from a missing function or privilege, a policy, a constraint or a trigger.
const UNAVAILABLE_CODES: [&str; 9] = ["0A", "22", "23", "42", "44", "55000", "58", "P0", "XX"];

const GUARD_FAILURE: &str = "lockattr: the server may have changed, so the request is repeated";

fn from_matching_marker_sql(table: &TableName, has_several_hosts: bool) -> String {
    // Reading the timeline fails on a standby.
    format!(
        "from {} l where l.lock_key = ({KEY_PREFIX} || {CLUSTER}) \
         and case when not pg_is_in_recovery() then l.pid = {TIMELINE} end \
         and (not {has_several_hosts} or l.host = {START})",
        table.quoted()
    )
}

impl MarkerQueries for Postgres {
    fn marker_sql(request: MarkerRequest, table: &TableName, has_several_hosts: bool) -> String {
        let (begin, table) = (begin_with_lock_timeout_sql(ACQUIRE_LOCK_TIMEOUT), table.quoted());
        let key = format!("({KEY_PREFIX} || {CLUSTER})");
        let has_replica = format!("(select replicas > 0 from ({REPLICAS}) r)");
        let has_restarted = format!("({has_several_hosts} and l.host is distinct from {START})");

        let update = match request {
            MarkerRequest::Read => String::new(),
            MarkerRequest::Write => format!(
                "insert into {table} as l (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label) \
                 values ({key}, 0, {GRACE_US}, 'epoch', clock_timestamp() + \
                 case when {has_replica} then interval '24 h' else interval '1 min' end, {START}, {TIMELINE}, '') \
                 on conflict (lock_key) do update set pid = excluded.pid, host = excluded.host, \
                 ttl_us = greatest(l.ttl_us, excluded.ttl_us), idle_since = greatest(l.idle_since, excluded.idle_since), \
                 granted_at = case l.pid when excluded.pid then l.granted_at else clock_timestamp() end; "
            ),
            MarkerRequest::Delete => format!(
                "delete from {table} l where l.lock_key = {key} and l.pid = {TIMELINE} and {IS_SYNCHRONOUS} \
                 and not {IS_IN_GRACE}; "
            ),
        };

        // A standby is sent the deletion because that fails as read-only, which closes the connections.
        format!(
            "{begin}{update}select /* lockattr: marker */ {VALUES}, \
             case when pg_is_in_recovery() then 2 when l.pid is not null and l.pid <> {TIMELINE} then 1 \
             when {IS_SYNCHRONOUS} then case when not {IS_IN_GRACE} then 2 end when {has_restarted} then 1 \
             when l.host = {START} and l.idle_since > clock_timestamp() + interval '23 h' and l.ttl_us >= {GRACE_US} then 0 \
             when {has_replica} then 1 end::bigint as step, {CLUSTER} as cluster, \
             case when {has_several_hosts} and not pg_is_in_recovery() then {TIMELINE} end as server_epoch, \
             ({has_restarted} and not {IS_SYNCHRONOUS})::int::bigint as has_restarted \
             from (select) one left join {table} l on l.lock_key = {key}"
        )
    }

    fn matching_marker_sql(table: &TableName, has_several_hosts: bool) -> String {
        let begin = begin_with_lock_timeout_sql(ACQUIRE_LOCK_TIMEOUT);
        format!(
            "{begin}select /* lockattr: epoch */ {VALUES} {}",
            from_matching_marker_sql(table, has_several_hosts)
        )
    }

    /// SQL can raise an error only in a function, so this makes an invalid cast.
    fn guard_sql(table: &TableName, has_several_hosts: bool, (epoch, since_ms): (i64, i64)) -> String {
        format!(
            "select /* lockattr: guard */ where (case when exists (select from (select {VALUES} {}) m \
             where epoch = {epoch} and since_ms = {since_ms} and is_replicated = 1) then '0' else '{GUARD_FAILURE}' end)::int = 1",
            from_matching_marker_sql(table, has_several_hosts)
        )
    }

    fn is_guard_failure(error: &dyn DatabaseError) -> bool {
        error.message().contains(GUARD_FAILURE)
    }

    fn later_marker_sql(table: &TableName, cluster: i64, epoch: i64) -> Option<String> {
        let (begin, table) = (begin_with_lock_timeout_sql(ACQUIRE_LOCK_TIMEOUT), table.quoted());
        Some(format!(
            "{begin}select from {table} where lock_key = {KEY_PREFIX} || '{cluster}' and pid > {epoch}"
        ))
    }

    fn is_marker_unavailable(error: &dyn DatabaseError) -> bool {
        let code = error.code().unwrap_or_default();
        // A migration may be about to create the table.
        !is_fatal(error)
            && code != UNDEFINED_TABLE
            && UNAVAILABLE_CODES.iter().any(|class| code.starts_with(class))
    }

    fn last_integer(rows: &[PgRow], column: &str) -> Option<i64> {
        rows.last()?.try_get(column).ok()
    }
}
