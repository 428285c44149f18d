//! The statements of a handoff. Planning them takes longer than running them, so a session that is known to be the
//! store's own prepares them. Anywhere else they are sent in full, and leave no state.
//!
//! A waiter *offers* to take the key in a row of its own, because earlier releases drop what they do not know from the
//! waitlist. That row is never held, and `collect` removes it once the offer has expired:
//!
//! | column | contents |
//! |---|---|
//! | `lock_key` | the waitlist's key, and the locker's part of the place ID |
//! | `last_owner`, `token`, `ttl_us`, `pid`, `label` | the lease's owner, number of tokens, TTL and holder |
//! | `host` | the place ID, the session and the time of the request, as 16 digits each; then the holder's host |
//! | `window_until` | when the offer expires |
//!
//! Invariants: the grant is conditional on the releasing owner, and durable before anyone hears of it. Rows are locked in
//! the order key, waitlist, offer.

use std::fmt::Write as _;

use crate::store::adapter::waitlist::MAX_PLACES;
use crate::store::backend::postgres::queries::{ALONE, CHANNEL, CLOCK, COLUMNS, NOW_US};
use crate::store::rules::entry::LARGEST_TOKEN;
use crate::store::support::sql::Table;

/// The length of a place in the waitlist's label, with its separator.
const PLACE_BYTES: usize = 47;
const MICROSECOND: &str = "interval '1 microsecond'";

pub(super) struct Statement<const N: usize> {
    name: &'static str,
    types: [&'static str; N],
    /// Takes the table and an expression for each parameter.
    sql: fn(&str, [String; N]) -> String,
}

impl<const N: usize> Statement<N> {
    pub(super) fn call(&self, table: &Table, is_prepared: bool, arguments: [String; N]) -> String {
        if is_prepared {
            return format!("execute lockattr_{}({}); ", self.name, arguments.join(", "));
        }
        (self.sql)(table.quoted(), arguments) + "; "
    }

    fn prepare(&self, table: &Table, setup: &mut String) {
        let sql = (self.sql)(table.quoted(), std::array::from_fn(|index| format!("${}", index + 1)));
        let _ = write!(setup, "prepare lockattr_{}({}) as {sql}; ", self.name, self.types.join(", "));
    }
}

pub(super) fn prepare_all(table: &Table) -> String {
    // Otherwise the server plans the first five executions anyway.
    let mut setup = format!(
        "{ALONE}select set_config('plan_cache_mode', 'force_generic_plan', false) \
         where current_setting('server_version_num')::int >= 120000; "
    );
    APPEND.prepare(table, &mut setup);
    OFFER.prepare(table, &mut setup);
    READ.prepare(table, &mut setup);
    HAND_OFF.prepare(table, &mut setup);
    NOTIFY.prepare(table, &mut setup);
    setup
}

/// Adds a place at the back without reading the list, so that it cannot conflict with a handoff.
pub(super) const APPEND: Statement<4> = Statement {
    name: "append",
    types: ["text", "text", "bigint", "text"],
    sql: |table, [list, id, ttl, is_shared]| {
        let place = format!("concat_ws(':', to_hex({NOW_US}), {id}, to_hex({NOW_US} + {ttl}), {is_shared})");
        format!(
            "insert into {table} as w (lock_key, token, ttl_us, granted_at, idle_since, host, pid, label) \
             values ({list}, 0, 0, 'epoch', {CLOCK}, '', 0, {place}) \
             on conflict (lock_key) do update set label = ltrim(w.label || ' ' || {place}), idle_since = {CLOCK} \
             where strpos(w.label, {id}) = 0 and octet_length(w.label) < {}",
            PLACE_BYTES * (MAX_PLACES - 1),
        )
    },
};

/// Returns `offered`, unless the session is unknown to this server.
pub(super) const OFFER: Statement<9> = Statement {
    name: "offer",
    types: ["text", "uuid", "bigint", "bigint", "bigint", "text", "bigint", "text", "bigint"],
    sql: |table, [key, owner, tokens, ttl, stays, host, pid, label, session]| {
        format!(
            "insert into {table} (lock_key, last_owner, token, ttl_us, granted_at, window_until, idle_since, host, pid, label) \
             select {key}, {owner}, {tokens}, {ttl}, 'epoch', {CLOCK} + {stays} * {MICROSECOND}, 'epoch', {host}, {pid}, {label} \
             where not pg_try_advisory_xact_lock_shared({session}) \
             on conflict (lock_key) do update set last_owner = excluded.last_owner, token = excluded.token, \
               ttl_us = excluded.ttl_us, window_until = excluded.window_until, host = excluded.host, pid = excluded.pid, \
               label = excluded.label returning 1 as offered"
        )
    },
};

/// Returns a row for the key and one for its waitlist.
pub(super) const READ: Statement<2> = Statement {
    name: "read",
    types: ["text", "text"],
    sql: |table, [key, list]| {
        format!(
            "select {COLUMNS}, l.xmin::text as version from (values (0, {key}), (1, {list})) a (n, asked) \
             left join {table} l on l.lock_key = a.asked order by a.n"
        )
    },
};

/// Ends a lease, and grants the key to the first waiter if that has a current offer. Returns `done` if the lease was this
/// owner's. A waiter whose session has lost its advisory lock has exited, and is skipped.
///
/// The quoted names cannot shadow the user's table.
pub(super) const HAND_OFF: Statement<5> = Statement {
    name: "hand_off",
    types: ["text", "text", "uuid", "text", "boolean"],
    sql: |table, [key, list, owner, digest, notifies]| {
        let (end, id) = (format!("{CLOCK} + n.ttl_us * {MICROSECOND}"), "split_part(place, ':', 2)");
        format!(
            "with \"own row\" as (select last_owner, token from {table} \
               where lock_key = {key} and owner = {owner} for no key update), \
             \"the list\" as (select string_to_array(label, ' ') as places from {table} \
               where lock_key = {list} and exists (select from \"own row\") for no key update), \
             \"first place\" as (select places, i, o.* from \"the list\", unnest(places) with ordinality u (place, i) \
               left join lateral (select last_owner as owner, token, ttl_us, window_until, host, pid, label from {table} \
                 where lock_key = {list} || ':' || substr({id}, 3, 6) and left(host, 16) = {id} for share) o on true \
               where split_part(place, ':', 3) > to_hex({NOW_US}) collate \"C\" and right({id}, 8) <> {digest} \
               and (o.owner is null or not pg_try_advisory_xact_lock_shared(('x' || substr(o.host, 17, 16))::bit(64)::bigint)) \
               limit 1), \
             \"new row\" as (update {table} l set owner = n.owner, last_owner = l.owner, \
                 token = greatest(l.token + coalesce(n.token, 0), {NOW_US} + n.token - 1), \
                 ttl_us = coalesce(n.ttl_us, l.ttl_us), expires_at = {end}, idle_since = coalesce({end}, {CLOCK}), \
                 granted_at = case when n.owner is null then l.granted_at else {CLOCK} end, \
                 host = coalesce(substr(n.host, 49), l.host), pid = coalesce(n.pid, l.pid), label = coalesce(n.label, l.label) \
               from \"own row\" m left join \"first place\" n on n.window_until > {CLOCK} and n.owner <> {owner} \
                 and n.owner is distinct from m.last_owner and m.token <= {LARGEST_TOKEN} - n.token \
               where l.lock_key = {key} returning l.owner, left(n.host, 48) || l.token as message, \
                 case when {notifies} and l.owner is null then pg_notify('{CHANNEL}' || l.tableoid, l.lock_key)::text end), \
             \"new list\" as (update {table} w set \
                 label = coalesce(array_to_string(places[i + (r.owner is not null)::int:], ' '), ''), \
                 host = coalesce(message || ' ' || encode(sha256(uuid_send(r.owner) || message::bytea), 'hex'), '') \
               from \"new row\" r left join \"first place\" on true where w.lock_key = {list}) \
             select 1 as done from \"new row\""
        )
    },
};

/// Sends the message that [`HAND_OFF`] has left in the waitlist's `host`. This follows the commit, because a transaction
/// that notifies holds a server-wide lock while it is flushed.
pub(super) const NOTIFY: Statement<1> = Statement {
    name: "notify",
    types: ["text"],
    sql: |table, [list]| {
        format!(
            "select pg_notify('{CHANNEL}' || substr(host, 17, 16), host) from {table} where lock_key = {list} and host <> ''"
        )
    },
};
