//! Locks in the application's own transactions: a holder that has lost the lock cannot commit.

#[path = "../../it/pin/checks.rs"]
mod checks;
mod mysql;
mod postgres;
mod stopped;
mod unit;

use self::checks::{MINUTE, assert_lost, assert_not_pinned, lock, overtake};

/// Turns off what `MariaDB` enables by default since 11.6.2. To other servers, this is a comment.
const ALLOW_OLD_SNAPSHOTS: &str = "/*M!110602 set session innodb_snapshot_isolation = off */";
