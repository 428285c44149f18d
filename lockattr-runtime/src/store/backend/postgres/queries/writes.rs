//! The statements that grant, renew and release one lease.

use super::template::{Arguments, TABLE, Template};
use super::{
    ACQUIRE_LOCK_TIMEOUT, BEGIN, CLOCK, COLUMNS, NOW_US, RENEW_LOCK_TIMEOUT, begin_with_lock_timeout_sql,
    notify_clause,
};
use crate::lease::Lease;
use crate::store::rules::record_data::MAX_TOKEN;
use crate::store::support::sql::{TableName, capped_micros};

fn now_plus_micros_sql(micros: &str) -> String {
    format!("{CLOCK} + {micros} * interval '1 microsecond'")
}

/// Builds SQL that grants a key that is released or new, unless the lease's owner was its last holder.
///
/// The column `granted` has the last fencing token of the grant. With `returns_record`, the statement always returns a
/// row, which also contains the previous record. That saves a request if the key is held, but is 25% slower.
pub(crate) fn acquire_sql(table: &TableName, lease: &Lease, returns_record: bool) -> Template {
    let arguments = Arguments::default();
    let tokens = u64::from(lease.tokens.max(1));
    let key = arguments.text(&lease.key);
    let owner = arguments.uuid(lease.owner);
    let ttl = arguments.bigint(capped_micros(lease.ttl));
    let end = now_plus_micros_sql(&ttl);
    let is_free = format!(
        "l.expires_at is null and l.last_owner is distinct from {owner} and l.token <= {}",
        arguments.bigint(MAX_TOKEN - tokens)
    );

    // Skip the insert if the existing row is not free. Otherwise its `on conflict` clause would lock the row even
    // though the attempt is rejected.
    let blocking_row = if returns_record {
        "seen where not is_plain".to_owned()
    } else {
        format!("{TABLE} l where l.lock_key = {key} and not ({is_free})")
    };
    let grant = format!(
        "insert into {TABLE} as l (lock_key, owner, token, ttl_us, expires_at, granted_at, idle_since, host, pid, label) \
         select {key}, {owner}, {NOW_US} + {more}, {ttl}, {end}, {CLOCK}, {end}, {host}, {pid}, {label} \
           where not exists (select from {blocking_row}) \
         on conflict (lock_key) do update set owner = excluded.owner, \
           token = greatest(l.token + {tokens}, excluded.token), ttl_us = excluded.ttl_us, \
           expires_at = excluded.expires_at, granted_at = excluded.granted_at, idle_since = excluded.idle_since, \
           host = excluded.host, pid = excluded.pid, label = excluded.label where {is_free} returning token as granted",
        more = arguments.bigint(tokens - 1),
        tokens = arguments.bigint(tokens),
        host = arguments.text(&lease.holder.host),
        pid = arguments.bigint(lease.holder.pid),
        label = arguments.text(&lease.holder.label),
    );

    let text = if returns_record {
        format!(
            "with seen as (select {COLUMNS}, l.xmin::text as version, {is_free} as is_plain \
               from {TABLE} l where l.lock_key = {key}), granted as ({grant}) \
             select g.granted, s.* from (select 1) one left join granted g on true left join seen s on true"
        )
    } else {
        grant
    };
    Template::new(table, "acquire", begin_with_lock_timeout_sql(ACQUIRE_LOCK_TIMEOUT), vec![text], arguments)
}

/// Builds SQL that extends an unexpired lease, and returns a row if it did.
pub(crate) fn renew_sql(table: &TableName, lease: &Lease) -> Template {
    let arguments = Arguments::default();
    let ttl = arguments.bigint(capped_micros(lease.ttl));
    let text = format!(
        "update {TABLE} set expires_at = {end}, idle_since = {end}, ttl_us = {ttl} \
         where lock_key = {key} and owner = {owner} and expires_at > {CLOCK} and expires_at <= {end} returning 1 as done",
        end = now_plus_micros_sql(&ttl),
        key = arguments.text(&lease.key),
        owner = arguments.uuid(lease.owner),
    );
    let begin = begin_with_lock_timeout_sql(RENEW_LOCK_TIMEOUT.min(lease.ttl / 12));
    Template::new(table, "renew", begin, vec![text], arguments)
}

/// The assignments that release the row `l`. If the expression `is_one_off` holds, they may mark the row, as
/// [`one_off_retention`](crate::lease::one_off_retention) describes.
pub(crate) fn release_assignments_sql(is_one_off: &str) -> String {
    format!(
        "owner = null, last_owner = l.owner, expires_at = null, idle_since = {CLOCK}, \
         ttl_us = case when {is_one_off} and l.last_owner is null and l.expires_at > {CLOCK} then 0 else l.ttl_us end"
    )
}

/// Builds SQL that releases a lease, and returns a row if it did.
pub(crate) fn release_sql(table: &TableName, lease: &Lease, is_one_off: bool, notifies: bool) -> Template {
    let arguments = Arguments::default();
    let text = format!(
        "update {TABLE} l set {} where l.lock_key = {} and l.owner = {} returning 1 as done{}",
        release_assignments_sql(&arguments.boolean(is_one_off)),
        arguments.text(&lease.key),
        arguments.uuid(lease.owner),
        notify_clause(notifies),
    );
    Template::new(table, "release", BEGIN.to_owned(), vec![text], arguments)
}

/// The assignments that release the row `l` with a minimum hold. The row `a` has the hold as `ttl`, in microseconds,
/// `is_success`, and the time as `now`.
pub(crate) fn min_hold_assignments_sql() -> String {
    // Null if the lease gets no minimum hold, or none of it is left.
    let end = "case when a.is_success or l.expires_at > a.now then \
               nullif(greatest(least(l.granted_at, a.now) + a.ttl * interval '1 microsecond', a.now), a.now) end";
    format!(
        "owner = null, last_owner = l.owner, expires_at = {end}, idle_since = coalesce({end}, a.now), \
         ttl_us = coalesce((extract(epoch from {end} - a.now) * 1000000)::bigint, l.ttl_us)"
    )
}

/// Like [`release_sql`], with the lease's `ttl` as the minimum hold.
pub(crate) fn release_with_min_hold_sql(table: &TableName, lease: &Lease, notifies: bool) -> Template {
    let arguments = Arguments::default();
    let text = format!(
        "update {TABLE} l set {changes} \
         from (select {min_hold} as ttl, {is_success} as is_success, {CLOCK} as now) a \
         where l.lock_key = {key} and l.owner = {owner} returning 1 as done{notify}",
        changes = min_hold_assignments_sql(),
        min_hold = arguments.bigint(capped_micros(lease.ttl)),
        is_success = arguments.boolean(lease.is_success),
        key = arguments.text(&lease.key),
        owner = arguments.uuid(lease.owner),
        notify = notify_clause(notifies),
    );
    Template::new(table, "release with min_hold", BEGIN.to_owned(), vec![text], arguments)
}
