//! What the server's settings guarantee.
//!
//! Invariant: a setting counts as safe only if the server reports a value that is known to be safe.

use std::collections::HashMap;

use sqlx::Row as _;
use sqlx::mysql::MySqlRow;

use super::{done, unexpected, unreadable};
use crate::error::StoreError;
use crate::store::contract::{Audit, Finding, Level};

/// The response to `queries::AUDIT`.
pub(super) struct Server<'a> {
    settings: HashMap<&'a str, &'a str>,
    /// `None` if the user cannot see other users' connections.
    replicas: Option<i64>,
}

/// The audit of a server that refuses those statements.
pub(super) fn forbidden() -> Audit {
    let text = "the server denies access to its settings, so it is unknown whether grants survive a crash or a failover; \
                allow `SHOW GLOBAL VARIABLES`, `SHOW GLOBAL STATUS` and reading `information_schema`";
    Audit::new(Level::None, vec![Finding::new(Level::None, text)])
}

impl<'a> Server<'a> {
    pub(super) fn read(rows: &'a [MySqlRow]) -> Result<Self, StoreError> {
        let (_, settings) = rows.split_last().ok_or_else(unexpected)?;
        let settings = settings.iter().map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
        let settings = settings.collect::<Result<_, _>>().map_err(unreadable)?;
        let replicas = done(rows, "replicas")?;
        let is_known = replicas > 0 || done(rows, "sees_replicas")? > 0;
        Ok(Self { settings, replicas: is_known.then_some(replicas) })
    }

    pub(super) fn audit(&self) -> Audit {
        let is = |name: &str, value: &str| self.settings.get(name) == Some(&value);
        let is_on = |master, source| is(master, "ON") || is(source, "ON");
        let may_log = !is("log_bin", "OFF");
        let is_semi_synchronous = is_on("rpl_semi_sync_master_enabled", "rpl_semi_sync_source_enabled");
        let mut findings = Vec::new();
        let mut find =
            |found: bool, level, text: &str| findings.extend(found.then(|| Finding::new(level, text)));
        find(
            !is("innodb_flush_log_at_trx_commit", "1"),
            Level::None,
            "`innodb_flush_log_at_trx_commit` is not 1, so a crash can lose locks; set it to 1",
        );
        find(
            may_log && !is("sync_binlog", "1"),
            Level::None,
            "`sync_binlog` is not 1, so a machine crash can lose locks; set it to 1",
        );
        find(
            self.replicas.is_some_and(|count| count > 0) && !is_semi_synchronous,
            Level::None,
            "asynchronous replicas or other clients read the binary log, so a failover can lose locks; \
             enable semi-synchronous replication",
        );
        find(
            is_semi_synchronous && !is_on("Rpl_semi_sync_master_status", "Rpl_semi_sync_source_status"),
            Level::None,
            "semi-synchronous replication has fallen back to asynchronous, so a failover can lose locks; \
             restore the replicas",
        );
        // The documented minimum permissions do not include `PROCESS`, so this leaves the level as it is.
        find(
            self.replicas.is_none() && may_log && !is_semi_synchronous,
            Level::P2,
            "cannot check for asynchronous replicas, with which a failover may lose the last grants; run the \
             audit as a user with the `PROCESS` privilege",
        );
        let level = findings.iter().map(|finding| finding.level).min().unwrap_or(Level::P2);
        Audit::new(level, findings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_unknown_setting_is_not_safe() {
        let flush = ("innodb_flush_log_at_trx_commit", "1");
        for (settings, level) in [
            (&[flush, ("log_bin", "OFF")][..], Level::P2),
            (&[flush, ("log_bin", "1")], Level::None),
            (&[flush], Level::None),
            (&[("log_bin", "OFF")], Level::None),
        ] {
            let server = Server { settings: settings.iter().copied().collect(), replicas: Some(0) };
            assert_eq!(server.audit().level, level, "{settings:?}");
        }
    }
}
