//! Closes connections that nobody uses, so that an idle locker takes none of the server's.

use std::sync::Arc;
use std::time::Duration;

use sqlx::Connection;
use tokio::time::{Instant, sleep, timeout};

use super::idle::IDLE_TIMEOUT;
use super::{Pool, RESPONSE_TIMEOUT, UNRESPONSIVE_THRESHOLD};
use crate::rt::keeper::Keeper;
use crate::store::support::sql::driver::SqlDriver;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough that other lockers of the store keep the connections that they are busy with.
const IDLE_TIMEOUT_AFTER_SHUTDOWN: Duration = Duration::from_millis(250);

impl<DB: SqlDriver> Pool<DB> {
    /// Starts the task that enforces `IDLE_TIMEOUT` for as long as the pool exists. Must run on the keeper.
    pub(super) fn start_reaper_once(self: &Arc<Self>) {
        self.reaper.call_once(|| {
            let pool = Arc::downgrade(self);
            tokio::spawn(async move {
                loop {
                    sleep(CHECK_INTERVAL).await;
                    let Some(pool) = pool.upgrade() else { return };
                    close_in_background(
                        pool.connections.remove_idle_for(IDLE_TIMEOUT.saturating_sub(CHECK_INTERVAL)),
                    );
                }
            });
        });
    }

    /// Closes the idle connections, and then those of the requests that are still running, such as an audit.
    pub(crate) fn close_connections_after_shutdown(self: &Arc<Self>) {
        if self.dispatcher.is_forked() {
            return;
        }
        let Ok(keeper) = Keeper::get_or_start() else { return };
        let (pool, idle) = (Arc::downgrade(self), self.connections.remove_idle_for(Duration::ZERO));
        keeper.spawn(async move {
            close_in_background(idle);
            let end = Instant::now() + RESPONSE_TIMEOUT;
            while Instant::now() < end {
                sleep(IDLE_TIMEOUT_AFTER_SHUTDOWN).await;
                let Some(pool) = pool.upgrade() else { return };
                close_in_background(pool.connections.remove_idle_for(IDLE_TIMEOUT_AFTER_SHUTDOWN));
            }
        });
    }
}

/// Unlike dropping, this ends each session in order, so that the server logs no aborted connection.
fn close_in_background<C: Connection + 'static>(connections: Vec<C>) {
    for connection in connections {
        tokio::spawn(timeout(UNRESPONSIVE_THRESHOLD, connection.close()));
    }
}
