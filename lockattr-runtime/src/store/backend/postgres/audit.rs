//! What the server's settings guarantee.

use sqlx::Row as _;
use sqlx::postgres::PgRow;

use super::codec::unreadable;
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};

/// The audit of a server that rejects the query.
pub(super) fn forbidden() -> Audit {
    let text = "cannot read the server's settings, so locks may not survive a crash or a failover; allow \
                `current_setting` and reading `pg_class`";
    Audit::new(Level::None, vec![Finding::new(Level::None, text)])
}

/// Which settings of the server put leases at risk.
pub(super) fn audit(row: &PgRow) -> Result<Audit, StoreError> {
    let is = |column: &str, value: &str| -> Result<bool, StoreError> {
        Ok(row.try_get::<&str, _>(column).map_err(unreadable)? == value)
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
    let replicas = row.try_get::<Option<i64>, _>("replicas").map_err(unreadable)?;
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
    // The level stays, since a table per tenant is a valid setup.
    if let Some(other) = row.try_get::<Option<&str>, _>("other_schema").map_err(unreadable)? {
        let name: &str = row.try_get("name").map_err(unreadable)?;
        let text = format!(
            "this role uses the table `{name}`, but schema `{other}` has a lock table too, and processes on different \
             tables do not exclude each other; to share locks, stop the processes and give all of them the same \
             `lockattr_table=SCHEMA.TABLE` in the URL; to keep them separate, add `lockattr_table={name}`"
        );
        findings.push(Finding::new(Level::P2, text).urgent());
    }
    Ok(Audit::new(level, findings))
}
