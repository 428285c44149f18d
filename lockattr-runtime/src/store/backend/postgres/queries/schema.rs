//! The statements that create and check the lock table.

use std::time::Duration;

use super::{BEGIN, COLUMNS, begin_with_lock_timeout_sql};
use crate::store::support::sql::TableName;

/// Creates the table. Error messages also show this statement for users to run.
pub(crate) fn create_table_sql(table: &TableName) -> String {
    let table = table.quoted();
    format!(
        "create table if not exists {table} (\n  \
           lock_key text collate \"C\" primary key check (octet_length(lock_key) between 1 and 512),\n  \
           owner uuid,\n  \
           last_owner uuid,\n  \
           token bigint not null,\n  \
           ttl_us bigint not null,\n  \
           expires_at timestamptz,\n  \
           granted_at timestamptz not null,\n  \
           window_until timestamptz,\n  \
           idle_since timestamptz not null,\n  \
           host text not null,\n  \
           pid bigint not null,\n  \
           label text not null\n\
         ) with (fillfactor = 50)"
    )
}

/// Builds SQL that creates the table, and its schema if that is missing. It avoids `create schema if not exists`, which
/// needs the `create` privilege even if the schema exists.
pub(crate) fn create_schema_and_table_sql(table: &TableName) -> String {
    let Some((schema, _)) = table.quoted().split_once('.') else { return create_only_table_sql(table) };
    format!(
        "do $$ begin if to_regnamespace('{schema}') is null then create schema {schema}; end if; end $$; {}",
        create_table_sql(table)
    )
}

/// Builds SQL that creates an unqualified table, unless another schema's makes that a mistake. Roles take turns, so that
/// each sees the table that another was creating. One that may not take a turn or look still creates its table.
fn create_only_table_sql(table: &TableName) -> String {
    const ADVISORY_KEY: i64 = i64::from_be_bytes(*b"lockattr");
    // A whole fleet may be waiting for its turn.
    let begin = begin_with_lock_timeout_sql(Duration::from_secs(8));
    format!(
        "{begin}do $$ declare other text; begin \
         begin perform pg_advisory_xact_lock({ADVISORY_KEY}); other := (select other_schema from ({}) o); \
         exception when insufficient_privilege or undefined_function or feature_not_supported then null; end; \
         if other is null then {}; end if; end $$",
        other_table_sql(table),
        create_table_sql(table)
    )
}

/// Builds a query for the `schema` in which an unqualified table would be created, and an `other_schema` that has a lock
/// table of that name. The latter is null if the former has one too, or if the search path does not begin with `$user`:
/// a path that names its schema, as a tenant's does, has chosen a separate table.
pub(crate) fn other_table_sql(table: &TableName) -> String {
    format!(
        "select current_schema()::text as schema, case when not bool_or(nspname = current_schema()) \
         and ltrim(current_setting('search_path'), ' \"') like '$user%' then \
         coalesce(min(nspname::text) filter (where nspname = 'public'), min(nspname::text)) end as other_schema \
         from pg_class c join pg_namespace n on n.oid = relnamespace where relname = '{}' and relkind in ('r', 'p') \
         and relpersistence <> 't' and exists (select from pg_attribute where attrelid = c.oid and attname = 'ttl_us')",
        table.unquoted()
    )
}

/// Builds a query that fails if the table is missing, incompatible or not readable.
pub(crate) fn check_table_sql(table: &TableName) -> String {
    format!("{BEGIN}select count(*) as checked from (select {COLUMNS} from {} l limit 0) l", table.quoted())
}
