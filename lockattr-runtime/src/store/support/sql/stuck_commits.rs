//! Stops writes while earlier ones are stuck in their commit.
//!
//! A session whose commit waits for a synchronous replica stays on the server after its client has disconnected. Each
//! retry would leave another such session, until the server runs out of connections. To the client, a stuck commit
//! looks like a failover, after which it does need new connections. So the store asks the server for stuck sessions
//! after a timeout, and also before its first write, because short-lived processes leave such sessions too.

use std::sync::atomic::{AtomicBool, Ordering};

use super::SqlDriver;

/// No write is sent while at least this many sessions are stuck in their commit.
const MAX_STUCK_SESSIONS: usize = 4;

#[derive(Default)]
pub(super) struct StuckCommitCheck {
    is_known_healthy: AtomicBool,
}

impl StuckCommitCheck {
    /// Records that a request has timed out, so that the next write first checks the server for stuck commits.
    pub(super) fn require_recheck_after_timeout(&self) {
        self.is_known_healthy.store(false, Ordering::Relaxed);
    }

    pub(super) async fn has_too_many_stuck_commits<DB: SqlDriver>(
        &self,
        connection: &mut DB::Connection,
    ) -> Result<bool, sqlx::Error> {
        if self.is_known_healthy.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let stuck = match DB::fetch(
            connection,
            [DB::ROUTE_TO_PRIMARY.unwrap_or_default(), DB::STUCK_COMMITS_QUERY].concat(),
        )
        .await
        {
            Ok(sessions) => sessions.len(),
            // Locks do not depend on the permission to list sessions.
            Err(sqlx::Error::Database(_)) => 0,
            Err(error) => return Err(error),
        };
        self.is_known_healthy.store(stuck == 0, Ordering::Relaxed);
        Ok(stuck >= MAX_STUCK_SESSIONS)
    }
}
