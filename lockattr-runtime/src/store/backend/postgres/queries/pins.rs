//! The statements that pin leases in the application's transaction.

use super::{BEGIN, CLOCK, text_literal, uuid_literal};
use crate::lease::{FencingToken, Lease};
use crate::store::support::sql::TableName;

/// Builds a query that locks the rows that match the condition `held` until the transaction ends. It returns, as
/// `is_held`, whether `count` of them have unexpired leases.
///
/// Locking may take a while, so the outer query reads the clock afterwards; the planner never inlines a locking
/// subquery. The rows are locked in the order in which acquisitions write them, which prevents deadlocks.
fn pin_rows_sql(table: &TableName, held: &str, count: usize) -> String {
    format!(
        "with kept as (select l.expires_at from {} l where {held} order by l.lock_key for share) \
         select count(*) filter (where expires_at > {CLOCK}) = {count} as is_held from kept",
        table.quoted(),
    )
}

/// Builds a query that pins `count` keys, bound as `$1`, `$3`, …, and returns whether the owners `$2`, `$4`, … hold
/// them. They are bound parameters because the application may log the SQL, and owners are secret.
pub(crate) fn pin_sql(table: &TableName, count: usize) -> String {
    let is_own = |n: usize| format!("l.lock_key = ${} and uuid_send(l.owner) = ${}", 2 * n + 1, 2 * n + 2);
    pin_rows_sql(table, &(0..count).map(is_own).collect::<Vec<_>>().join(" or "), count)
}

/// Builds a statement that pins `keys`, and fails unless each key's record is held and has the given token. It
/// identifies leases by token rather than by owner, because the application may log the SQL and a token cannot release
/// a lock.
pub(crate) fn pin_or_fail_sql(table: &TableName, keys: &[(&str, FencingToken)]) -> String {
    let is_own = |(key, token): &(&str, FencingToken)| {
        format!("l.lock_key = {} and l.token = {token} and l.owner is not null", text_literal(key))
    };
    let held = keys.iter().map(is_own).collect::<Vec<_>>().join(" or ");
    format!(
        "select (case when is_held then '1' else 'lockattr: the lock is not held any more; roll the transaction back' \
         end)::int as pinned from ({}) pin",
        pin_rows_sql(table, &held, keys.len())
    )
}

/// Builds a query for whether the records of all `leases` still have their owners, and another transaction has locked
/// one of them. The query waits for no lock and changes nothing, so its commit need not wait for the disk or a replica.
pub(crate) fn is_pinned_sql(table: &TableName, leases: &[Lease]) -> String {
    let is_own = |lease: &Lease| {
        format!("l.lock_key = {} and l.owner = {}", text_literal(&lease.key), uuid_literal(lease.owner))
    };
    let own = leases.iter().map(is_own).collect::<Vec<_>>().join(" or ");
    format!(
        "{BEGIN}set local synchronous_commit = off; \
         with free as (select 1 from {table} l where {own} for no key update skip locked) \
         select (select count(*) from {table} l where {own}) = {count} and (select count(*) from free) < {count} \
         as is_kept",
        table = table.quoted(),
        count = leases.len(),
    )
}
