//! The reserved row that shows a promotion. It exists only where a failover can lose writes.
//!
//! Its `pid` is the server's epoch, which a promotion changes, and `granted_at` is when a client first found that changed.
//! `ttl_us` is the default grace period. `idle_since` is a day after a replica was last seen, so a collection removes the
//! row only once it is needless. It has no token, so nothing lists it.

use sqlx::Database;
use sqlx::error::DatabaseError;

use super::TableName;

/// A request about the marker. Each ends with a query for one row of integers:
///
/// - `epoch`, `since_ms` and `grace_ms`: the marker's values, or null without one
/// - `age_ms`: the time since the epoch changed
/// - `is_replicated`: 1 if a replica was seen within a day
/// - `step`: 1 if the marker needs a `Write`, and 2 if it needs a `Delete`
#[derive(Clone, Copy)]
pub(crate) enum MarkerRequest {
    Read,
    Write,
    Delete,
}

pub(crate) trait MarkerQueries: Database {
    fn marker_sql(request: MarkerRequest, table: &TableName, has_several_hosts: bool) -> String;

    /// A query that reads only the marker's row and the server's epoch, which costs the server far less than a `Read`. It
    /// returns the same values but `step`, and no row if the marker is missing or does not match the server.
    fn matching_marker_sql(table: &TableName, has_several_hosts: bool) -> String;

    /// A statement without rows, which fails unless the marker matches the server and still has this epoch and `since_ms`.
    fn guard_sql(table: &TableName, has_several_hosts: bool, epoch: (i64, i64)) -> String;

    /// Whether `error` is from [`guard_sql`](Self::guard_sql).
    fn is_guard_failure(error: &dyn DatabaseError) -> bool;

    /// A query that returns a row if the server has a marker of `cluster` with an epoch above `epoch`. Only a backend whose
    /// URLs have several hosts needs it. Its marker's row also has the server's `cluster` and `server_epoch`, and
    /// `has_restarted` since the marker was written.
    fn later_marker_sql(_table: &TableName, _cluster: i64, _epoch: i64) -> Option<String> {
        None
    }

    /// Whether `error` shows that the marker cannot work here. That must not keep anybody from locking.
    fn is_marker_unavailable(error: &dyn DatabaseError) -> bool;

    /// An integer of the last row, unless it is null or missing.
    fn last_integer(rows: &[Self::Row], column: &str) -> Option<i64>;
}
