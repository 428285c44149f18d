//! Stops writes while earlier ones are stuck in their commit.
//!
//! A session that waits for a synchronous replica stays on the server after its client has disconnected. Each retry
//! would leave another one, until the server runs out of connections. Only the server can distinguish that from a
//! failover, which needs new connections. So the store queries it after a timeout, and also before its first write,
//! because short-lived processes leave such sessions too.

use std::sync::atomic::{AtomicBool, Ordering};

use super::SqlDriver;

/// No write is sent while this many sessions are stuck.
const MAX_STUCK: usize = 4;

#[derive(Default)]
pub(super) struct StuckCommitCheck {
    is_known_healthy: AtomicBool,
}

impl StuckCommitCheck {
    /// Makes the next write check the server first.
    pub(super) fn record_timeout(&self) {
        self.is_known_healthy.store(false, Ordering::Relaxed);
    }

    pub(super) async fn are_stuck<DB: SqlDriver>(
        &self,
        connection: &mut DB::Connection,
    ) -> Result<bool, sqlx::Error> {
        if self.is_known_healthy.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let stuck = match DB::fetch(connection, DB::STUCK_COMMITS_QUERY.to_owned()).await {
            Ok(sessions) => sessions.len(),
            // Locks do not depend on the permission to list sessions.
            Err(sqlx::Error::Database(_)) => 0,
            Err(error) => return Err(error),
        };
        self.is_known_healthy.store(stuck == 0, Ordering::Relaxed);
        Ok(stuck >= MAX_STUCK)
    }
}
