//! Applies a group's [`Edit`] in one statement. If it has waited for the row, the server evaluates it again on the
//! newest version.

use crate::store::backend::postgres::queries::{notify_clause, text_literal, text_literals, uuid_literal};
use crate::store::rules::group::edit::{Edit, Joiner, MAX_FORMER_BYTES};
use crate::store::rules::record_data::MAX_TOKEN;
use crate::store::support::sql::{TableName, to_unix_micros};

const FIRST_LINE: &str = r"split_part(l.label, E'\n', 1)";
const MEMBERS: &str = r"(string_to_array(l.label, E'\n'))[2:]";
const EPOCH_PLUS_MICROS: &str = "to_timestamp(0) + interval '1 microsecond' *";
/// The greatest of the members' times, rounded up to microseconds.
const EXPIRES_US: &str = "((max(split_part(line, ' ', 3)::bigint) + 999) / 1000)";
const TTL_US: &str = "(max(split_part(line, ' ', 4)::bigint) + 999) / 1000";

/// Builds a statement that returns the record's last token if the edit's conditions hold.
pub(super) fn edit_group_sql(table: &TableName, key: &str, edit: &Edit<'_>, notifies: bool) -> String {
    let Edit { head, new_head, former, limit, .. } = edit;
    let removed = text_array(&edit.removed);
    let mut added = text_array(&edit.added);
    let mut count = format!("cardinality({MEMBERS}) - {} + {}", edit.removed.len(), edit.added.len());
    let mut grant = String::new();
    let mut is_new = "true".to_owned();
    if let Some(Joiner { owner, tokens, rest }) = edit.joiner {
        let last = format!("greatest(l.token + {tokens}, {})", edit.after.token);
        added = format!("{added} || ('{owner} ' || {last} - {tokens} + 1 || ' ' || {})", text_literal(rest));
        count += " + 1";
        grant = format!(
            "token = {last}, granted_at = {EPOCH_PLUS_MICROS} {},",
            to_unix_micros(edit.after.granted)
        );
        is_new = format!(
            "strpos({FIRST_LINE}, '{owner}') = 0 and strpos(l.label, E'\\n{owner}') = 0 and {last} <= {MAX_TOKEN}"
        );
    }
    // In the order of the list in `Edit`.
    let conditions = [
        format!("l.owner = {}", uuid_literal(edit.owner)),
        format!("starts_with({FIRST_LINE} || ' ', '{head} ')"),
        format!("{MEMBERS} @> {removed}"),
        is_new,
        format!("{count} between 1 and {limit}"),
    ];
    let formers =
        format!("right(substr({FIRST_LINE}, {} + 1) || '{former}', {MAX_FORMER_BYTES})", head.len());
    let kept = format!("array(select line from unnest({MEMBERS}) line where line <> all({removed}))");
    format!(
        "update {table} l set {grant} (label, expires_at, idle_since, ttl_us) = (\
           select '{new_head}' || {formers} || string_agg(E'\\n' || line, ''), \
             {EPOCH_PLUS_MICROS} {EXPIRES_US}, {EPOCH_PLUS_MICROS} {EXPIRES_US}, {TTL_US} \
           from unnest({kept} || {added}) line) \
         where l.lock_key = {key} and {conditions} returning l.token{notify}",
        table = table.quoted(),
        key = text_literal(key),
        conditions = conditions.join(" and "),
        notify = notify_clause(notifies),
    )
}

fn text_array(lines: &[&str]) -> String {
    format!("array[{}]::text[]", text_literals(lines).collect::<Vec<_>>().join(", "))
}
