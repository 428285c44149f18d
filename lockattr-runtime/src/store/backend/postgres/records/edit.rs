//! Applies a group's [`Edit`] in one statement. If it has waited for the row, the server evaluates it again on the
//! newest version.

use crate::store::backend::postgres::queries::{hex_literal, notify_clause, text_literal, uuid_literal};
use crate::store::rules::group::edit::{Edit, Joiner, MAX_FORMER_BYTES};
use crate::store::rules::record_data::MAX_TOKEN;
use crate::store::support::sql::{TableName, to_unix_micros};

pub(super) const FIRST_LINE: &str = r"split_part(l.label, E'\n', 1)";
pub(super) const MEMBERS: &str = r"(string_to_array(l.label, E'\n'))[2:]";
pub(super) const EPOCH_PLUS_MICROS: &str = "to_timestamp(0) + interval '1 microsecond' *";
/// The greatest of the members' times, rounded up to microseconds.
pub(super) const EXPIRES_US: &str = "((max(split_part(line, ' ', 3)::bigint) + 999) / 1000)";
pub(super) const TTL_US: &str = "(max(split_part(line, ' ', 4)::bigint) + 999) / 1000";

/// Builds a statement that returns the record's last token if the edit's conditions hold.
pub(super) fn edit_group_sql(table: &TableName, key: &str, edit: &Edit<'_>, notifies: bool) -> String {
    let Edit { head, new_head, former, limit, .. } = edit;
    let mut removed = text_array(&edit.removed);
    if edit.removed.len() > 1 {
        // Otherwise the server decodes it again for each member.
        removed = format!("(select {removed})::text[]");
    }

    let mut added = text_array(&edit.added);
    let count = format!(
        "cardinality({MEMBERS}) - {} + {}",
        edit.removed.len(),
        edit.added.len() + edit.joiners.len()
    );

    let mut grant = String::new();
    let mut is_new = "true".to_owned();
    if edit.tokens > 0 {
        let last = format!("greatest(l.token + {}, {})", edit.tokens, edit.after.token);
        let (lines, are_unknown) = joiners_sql(&edit.joiners, &last);
        added = format!("{added} || {lines}");
        grant = format!(
            "token = {last}, granted_at = {EPOCH_PLUS_MICROS} {},",
            to_unix_micros(edit.after.granted)
        );
        is_new = format!("{are_unknown} and {last} <= {MAX_TOKEN}");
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

/// The joiners' lines, given the record's `last` token, and the condition that the record lists none of them.
fn joiners_sql(joiners: &[Joiner<'_>], last: &str) -> (String, String) {
    // This is quicker to plan than the subqueries.
    if let [Joiner { owner, offset, rest }] = joiners {
        return (
            format!("('{owner} ' || {last} - {offset} || ' ' || {})", hex_literal(rest)),
            format!("strpos({FIRST_LINE}, '{owner}') = 0 and strpos(l.label, E'\\n{owner}') = 0"),
        );
    }
    let owners = joiners.iter().map(|joiner| joiner.owner).collect::<Vec<_>>().join(",");
    let offsets = joiners.iter().map(|joiner| joiner.offset.to_string()).collect::<Vec<_>>().join(",");
    let rests = text_array(&joiners.iter().map(|joiner| joiner.rest).collect::<Vec<_>>());
    (
        format!(
            "array(select who || ' ' || {last} - below || ' ' || rest \
             from unnest('{{{owners}}}'::text[], '{{{offsets}}}'::bigint[], {rests}) joiner (who, below, rest))"
        ),
        format!(
            "not exists (select from unnest(string_to_array({FIRST_LINE}, ' ') || {MEMBERS}) known \
             where split_part(known, ' ', 1) = any('{{{owners}}}'::text[]))"
        ),
    )
}

/// One literal for all lines, since each number of literals would be another entry in `pg_stat_statements`.
fn text_array(lines: &[&str]) -> String {
    format!(r"string_to_array({}, E'\n')", hex_literal(&lines.join("\n")))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::lease::Owner;
    use crate::store::rules::record_data::RecordData;

    #[test]
    fn edits_of_any_size_have_six_shapes() {
        let after = RecordData::default();
        let mut shapes = BTreeSet::new();
        for size in 0..512 {
            let joiners = vec![Joiner { owner: "ab", offset: 0, rest: "1 2" }; size % 8];
            let edit = Edit {
                owner: Owner::random(),
                head: String::new(),
                new_head: String::new(),
                former: String::new(),
                removed: vec!["a line"; size / 8 % 8],
                added: vec!["a line"; size / 64],
                tokens: joiners.len() as u64,
                joiners,
                limit: 1,
                after: &after,
            };
            let sql = edit_group_sql(&TableName::default('"'), "k", &edit, false);
            let without_strings: String = sql.split('\'').step_by(2).collect();
            shapes.insert(without_strings.replace(|c: char| c.is_ascii_digit(), ""));
        }
        assert_eq!(shapes.len(), 6, "{shapes:#?}");
    }
}
