//! The marker's statements. The epoch is the server's ID.
//!
//! Only MariaDB runs the text in `/*M! */`, and only MySQL 8 and later that in `/*!80000 */`.

use sqlx::error::DatabaseError;
use sqlx::mysql::{MySql, MySqlRow};

use crate::store::backend::mysql::queries::{
    CLOCK, EPOCH, FAIL_IF_READ_ONLY, MIN_SEMI_SYNC_TIMEOUT_MS, ROUTE_TO_PRIMARY, unix_micros_sql,
};
use crate::store::backend::mysql::{error, last_row_i64};
use crate::store::support::sql::{MarkerQueries, MarkerRequest, TableName};

/// `\x01server`.
const KEY: &str = "x'01736572766572'";
const SUBQUERY_HAS_SEVERAL_ROWS: u16 = 1242;
const GRACE_US: u32 = 10_000_000;
const VARIABLES: &str =
    "/*M! information_schema.global_variables */ /*!80000 performance_schema.global_variables */";
/// MySQL shows its replicas only to a user with `PROCESS`, so any other must assume one if there is a binary log.
const HAS_REPLICA: &str = "/*M! (select variable_value > 0 from information_schema.global_status \
    where variable_name = 'SLAVES_CONNECTED') */ /*!80000 @@log_bin and (exists (select 1 from information_schema.processlist \
    where command like 'Binlog Dump%') or not exists (select 1 from information_schema.user_privileges where \
    privilege_type = 'PROCESS' and cast(replace(grantee, char(39), '') as binary) = cast(current_user() as binary))) */";

fn values_sql() -> String {
    format!(
        "pid as epoch, ttl_us div 1000 as grace_ms, {} div 1000 as since_ms, \
         timestampdiff(microsecond, granted_at, {CLOCK}) div 1000 as age_ms, idle_since > {CLOCK} as is_replicated",
        unix_micros_sql("granted_at")
    )
}

impl MarkerQueries for MySql {
    fn marker_sql(request: MarkerRequest, table: &TableName, _: bool) -> String {
        let table = table.quoted();
        let is_in_grace =
            format!("({CLOCK} between granted_at and granted_at + interval ttl_us microsecond)");
        // The nodes of these clusters lose nothing, and balancing among their IDs would never end the grace period.
        // Percona has no global `wsrep_on`, and a MariaDB that has it off is no node, whatever its provider.
        let is_cluster = format!(
            "exists (select 1 from {VARIABLES} where variable_name in ('wsrep_provider', 'group_replication_group_name', \
             'aurora_version') and variable_value not in ('', 'none')) \
             and not exists (select 1 from {VARIABLES} where variable_name = 'wsrep_on' and variable_value = 'OFF')"
        );
        let is_synchronous = format!(
            "(select count(*) >= 3 from {VARIABLES} where variable_name rlike '^rpl_semi_sync_(master|source)_' and case \
             when variable_name rlike '(master|source)_(enabled|wait_no_slave|wait_no_replica)$' then variable_value = 'ON' \
             when variable_name rlike '_timeout$' then variable_value + 0 >= {MIN_SEMI_SYNC_TIMEOUT_MS} end)"
        );

        let first = match request {
            MarkerRequest::Read => ROUTE_TO_PRIMARY.to_owned(),
            // A replica that replays the statement would read its own ID, but it is sent the user variable's value.
            MarkerRequest::Write => format!(
                "{FAIL_IF_READ_ONLY}set @lockattr_id = @@global.server_id; \
                 insert into {table} (lock_key, token, ttl_us, granted_at, \
                 idle_since, host, pid, label) values ({KEY}, 0, {GRACE_US}, {EPOCH}, {CLOCK} + interval 24 hour, '', \
                 @lockattr_id, '') on duplicate key update granted_at = if(pid = @lockattr_id, granted_at, {CLOCK}), \
                 pid = @lockattr_id, idle_since = {CLOCK} + interval 24 hour; "
            ),
            MarkerRequest::Delete => {
                format!(
                    "{FAIL_IF_READ_ONLY}delete from {table} where lock_key = {KEY} and not {is_in_grace}; "
                )
            }
        };

        format!(
            "{first}select /* lockattr: marker */ {values}, cast(case when pid is null and not ({HAS_REPLICA}) then 0 \
             when {is_cluster} then 2 * (not {is_in_grace}) when pid <> @@global.server_id then 1 \
             when {is_synchronous} then 2 * (not {is_in_grace}) when idle_since > {CLOCK} + interval 23 hour then 0 \
             else {HAS_REPLICA} end as signed) as step from (select 1) one left join {table} on lock_key = {KEY}",
            values = values_sql(),
        )
    }

    fn matching_marker_sql(table: &TableName, _: bool) -> String {
        format!(
            "{ROUTE_TO_PRIMARY}select /* lockattr: epoch */ {} from {} where lock_key = {KEY} and pid = @@global.server_id",
            values_sql(),
            table.quoted()
        )
    }

    /// It raises "subquery returns more than 1 row", which MariaDB's `do` would ignore.
    fn guard_sql(table: &TableName, _: bool, (epoch, since_ms): (i64, i64)) -> String {
        format!(
            "set /* lockattr: guard */ @lockattr_unused = (select 1 union all select 1 from dual where not exists \
             (select 1 from {} where lock_key = {KEY} and pid = @@global.server_id and pid = {epoch} \
             and {} div 1000 = {since_ms} and idle_since > {CLOCK}))",
            table.quoted(),
            unix_micros_sql("granted_at")
        )
    }

    fn is_guard_failure(error: &dyn DatabaseError) -> bool {
        error::error_number(error) == SUBQUERY_HAS_SEVERAL_ROWS
    }

    fn is_marker_unavailable(error: &dyn DatabaseError) -> bool {
        // Unsupported syntax, a missing system table or variable, a disabled feature, a trigger's signal or a constraint.
        let number = error::error_number(error);
        error::is_permission_denied(number)
            || matches!(number, 1064 | 1105 | 1109 | 1148 | 1193 | 1235 | 1644 | 3167 | 3819 | 4025)
    }

    fn last_integer(rows: &[MySqlRow], column: &str) -> Option<i64> {
        last_row_i64(rows, column).ok()
    }
}
