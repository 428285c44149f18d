//! Checks *suspects*: idle connections that were set aside as possibly dead, after another connection stopped
//! responding or had an I/O error. Those that still work return to the pool.
//!
//! A new connection is preferred, because a former primary may respond to pings and yet commit nothing. But if the
//! server is at its connection limit or the credentials provider is down, the suspects are the only connections left.

use std::time::Duration;

use sqlx::Connection as _;
use tokio::time::timeout;

use super::Pool;
use crate::rt::future::spawn_detached;
use crate::store::support::sql::driver::SqlDriver;

impl<DB: SqlDriver> Pool<DB> {
    /// Pings, in the background, the connections that were set aside as possibly dead, and returns those that respond
    /// to the pool. They count as in use during the ping. Returns whether there were any to ping.
    pub(super) fn ping_suspects(&self, ping_timeout: Duration) -> bool {
        let suspects = self.connections.checkout_possibly_dead();
        let has_suspects = !suspects.is_empty();
        for mut suspect in suspects {
            let idle_list = self.connections.clone();
            let max_connections = self.max_connections;
            spawn_detached(async move {
                let response = timeout(ping_timeout, suspect.connection.ping()).await;
                if matches!(response, Ok(Ok(()))) && idle_list.idle_and_in_use_count() <= max_connections {
                    suspect.return_to_pool();
                }
            });
        }
        has_suspects
    }
}
