//! Checks the server and the table, and what the server's settings guarantee.

use sqlx::Row as _;
use sqlx::postgres::{PgRow, Postgres};

use super::{error, queries};
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};
use crate::store::support::sql::{Dialect as _, SqlDriver as _, SqlStore};

/// The oldest supported version, as `server_version_num`.
const MIN_SERVER_VERSION: i64 = 110_000;
/// PostgreSQL-compatible servers that lack features the statements need: a substring of `version()`, and the name.
const UNSUPPORTED_PRODUCTS: [(&str, &str); 3] =
    [("CockroachDB", "CockroachDB"), ("-YB-", "YugabyteDB"), ("Redshift", "Amazon Redshift")];

impl SqlStore<Postgres> {
    /// Runs a diagnostic query that locking does not depend on, and returns its last row. Returns `None` if the role
    /// may not run the query or the server does not support it.
    async fn query_last_row_unless_denied_or_unsupported(
        &self,
        text: String,
    ) -> Result<Option<PgRow>, StoreError> {
        match self.query(text).await {
            Ok(mut rows) => rows.pop().ok_or_else(Postgres::unexpected_response_error).map(Some),
            Err(failed) if error::is_denied_or_unsupported(&failed) => Ok(None),
            Err(failed) => Err(Postgres::to_store_error(self, failed).await),
        }
    }

    pub(super) async fn check_server_and_table_and_cache_schema(&self) -> Result<(), StoreError> {
        let table = &self.table;
        self.check_server().await?;
        self.query_or_store_error(queries::check_table_sql(table)).await?;
        if !table.unquoted().contains('.')
            && let Some(row) =
                self.query_last_row_unless_denied_or_unsupported(queries::select_schema_sql(table)).await?
        {
            self.state.schema.set(row.try_get("schema").map_err(Postgres::undecodable_response_error)?).ok();
        }
        Ok(())
    }

    async fn check_server(&self) -> Result<(), StoreError> {
        let row =
            self.query_last_row_unless_denied_or_unsupported(queries::SELECT_PRODUCT.to_owned()).await?;
        let product: &str = row
            .as_ref()
            .map_or(Ok(""), |row| row.try_get("product"))
            .map_err(Postgres::undecodable_response_error)?;
        if let Some((_, name)) = UNSUPPORTED_PRODUCTS.iter().find(|(word, _)| product.contains(word)) {
            return Err(
                StoreError::refused(format!("{name} is not supported; use another store")).not_retryable()
            );
        }
        let Some(row) = self
            .query_last_row_unless_denied_or_unsupported(queries::SELECT_SERVER_STATUS.to_owned())
            .await?
        else {
            return Ok(());
        };
        if row.try_get("is_standby").map_err(Postgres::undecodable_response_error)? {
            return Err(StoreError::refused(
                "the PostgreSQL server is a read-only standby; connect to the primary, or list all hosts \
                 in the URL",
            ));
        }
        if row.try_get::<i64, _>("version").map_err(Postgres::undecodable_response_error)?
            < MIN_SERVER_VERSION
        {
            return Err(StoreError::refused(
                "the PostgreSQL server is too old; upgrade to version 11 or later",
            )
            .not_retryable());
        }
        if row.try_get("is_read_only").map_err(Postgres::undecodable_response_error)? {
            tracing::warn!("the PostgreSQL role is read-only, so locks can be listed but not acquired");
        }
        Ok(())
    }

    /// Fails unless the lock table is in one of `schemas`, the comma-separated value of a URL parameter such as
    /// `schema=`. The driver ignores that parameter. Honouring it would move the locks, and so allow a second holder
    /// while older lockattr versions still run.
    pub(super) async fn check_table_is_in_schemas(&self, schemas: &str) -> Result<(), StoreError> {
        let table = &self.table;
        let rows = self.query_or_store_error(queries::select_schema_sql(table)).await?;
        let used: String = rows
            .first()
            .ok_or_else(Postgres::unexpected_response_error)?
            .try_get("schema")
            .map_err(Postgres::undecodable_response_error)?;
        if schemas.split(',').any(|name| name.trim().trim_matches('"') == used) {
            return Ok(());
        }
        let name = table.unquoted();
        Err(StoreError::refused(format!(
            "the URL's schema parameter is not supported, and the lock table resolves to schema `{used}`; \
             add `lockattr_table={used}.{name}` to use it, or stop all processes and name the other \
             schema in `lockattr_table=`"
        ))
        .not_retryable())
    }

    pub(super) async fn audit_settings(&self) -> Result<Audit, StoreError> {
        for replicas in [queries::COUNT_REPLICAS_QUERY, "null::bigint"] {
            if let Some(row) = self
                .query_last_row_unless_denied_or_unsupported(queries::audit_settings_sql(
                    &self.table, replicas,
                ))
                .await?
            {
                return audit_from_row(&row);
            }
        }
        // The audit queries also fail if the lock table is missing, so rule that out before reporting denied access.
        self.query_or_store_error(queries::check_table_sql(&self.table)).await?;
        Ok(access_denied_audit())
    }
}

/// The audit to report if the server rejects the audit query.
fn access_denied_audit() -> Audit {
    let text = "cannot read the server's settings, so locks may not survive a crash or a failover; allow \
                `current_setting` and reading `pg_class`";
    Audit::new(Level::None, vec![Finding::new(Level::None, text)])
}

/// Reports the server settings that put leases at risk.
fn audit_from_row(row: &PgRow) -> Result<Audit, StoreError> {
    let is = |column: &str, value: &str| -> Result<bool, StoreError> {
        Ok(row.try_get::<&str, _>(column).map_err(Postgres::undecodable_response_error)? == value)
    };
    let mut findings = Vec::new();
    let mut find = |found: bool, text: &str| {
        if found {
            findings.push(Finding::new(Level::None, text));
        }
    };
    find(is("fsync", "off")?, "`fsync` is off, so a machine crash can lose locks; turn it on");
    find(
        is("synchronous_commit", "off")?,
        "`synchronous_commit` is off, so a crash can lose locks; turn it on for this role or database",
    );
    find(
        is("synchronous_commit", "local")? && !is("standbys", "")?,
        "`synchronous_commit` is `local`, so a failover can lose locks; set it to `on` for this role or \
         database",
    );
    find(
        is("persistence", "u")?,
        "the table is unlogged, so a crash empties it; run `alter table … set logged`",
    );
    let replicas = row.try_get::<Option<i64>, _>("replicas").map_err(Postgres::undecodable_response_error)?;
    find(
        replicas > Some(0) && is("standbys", "")?,
        "the server streams to asynchronous replicas or backups, so a failover can lose locks; set \
         `synchronous_standby_names`",
    );
    let level = if findings.is_empty() { Level::P2 } else { Level::None };
    if replicas.is_none() && is("standbys", "")? {
        let text = "cannot check for asynchronous replicas, with which a failover may lose locks; grant `select` on \
                    `pg_stat_replication` and `pg_replication_slots`";
        findings.push(Finding::new(Level::P2, text));
    }
    // Warn if another schema has a lock table of the same name. This does not lower the audit's guarantee level, since
    // a table per tenant is a valid setup.
    if let Some(other) =
        row.try_get::<Option<&str>, _>("other_schema").map_err(Postgres::undecodable_response_error)?
    {
        let name: &str = row.try_get("name").map_err(Postgres::undecodable_response_error)?;
        let text = format!(
            "this role uses the table `{name}`, but schema `{other}` has a lock table too, and processes on different \
             tables do not exclude each other; to share locks, stop the processes and give all of them the same \
             `lockattr_table=SCHEMA.TABLE` in the URL; to keep them separate, add `lockattr_table={name}`"
        );
        findings.push(Finding::new(Level::P2, text).urgent());
    }
    Ok(Audit::new(level, findings))
}
