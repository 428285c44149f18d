//! Closes connections that nobody uses, so that an idle locker takes none of the server's.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use sqlx::Connection as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::idle::IDLE_TIMEOUT;
use super::{DEFAULT_CONNECTIONS, Pool, RESPONSE_TIMEOUT, UNRESPONSIVE_THRESHOLD};
use crate::lease::{Lease, Owner};
use crate::rt::closing;
use crate::rt::future::spawn_detached;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::support::sql::driver::SqlDriver;
use crate::store::support::sql::login::Session;
use crate::time::Moment;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Long enough that other lockers of the store keep the connections that they are busy with.
const IDLE_TIMEOUT_AFTER_SHUTDOWN: Duration = Duration::from_millis(250);

/// When the leases end that may be held through an idle timeout. Their holders keep a few connections, because a full
/// server would deny them another for the renewal or release.
#[derive(Default)]
pub(crate) struct LongLeases(Mutex<HashMap<Owner, Moment>>);

impl LongLeases {
    pub(crate) fn set_held<'a>(&self, leases: impl IntoIterator<Item = &'a Lease>, is_held: bool) {
        for lease in leases.into_iter().filter(|lease| lease.ttl + CHECK_INTERVAL > IDLE_TIMEOUT) {
            if is_held {
                self.0.lock().insert(lease.owner, Moment::now() + lease.ttl);
            } else {
                self.0.lock().remove(&lease.owner);
            }
        }
    }

    fn is_any_held(&self) -> bool {
        let (mut ends, now) = (self.0.lock(), Moment::now());
        ends.retain(|_, end| now < *end);
        !ends.is_empty()
    }
}

impl<DB: SqlDriver> Pool<DB> {
    /// Starts the task that enforces `IDLE_TIMEOUT` for as long as the pool exists. Must run on the keeper.
    pub(super) fn start_reaper_once(self: &Arc<Self>) {
        self.reaper.call_once(|| {
            let pool = Arc::downgrade(self);
            spawn_detached(async move {
                loop {
                    sleep(CHECK_INTERVAL).await;
                    let Some(pool) = pool.upgrade() else { return };
                    let kept = if pool.long_leases.is_any_held() { DEFAULT_CONNECTIONS } else { 0 };
                    let time = IDLE_TIMEOUT.saturating_sub(CHECK_INTERVAL);
                    spawn_detached(close_all(pool.connections.remove_idle_for_except(time, kept)));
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
        let closing = closing::begin();
        keeper.spawn_detached(async move {
            close_all(idle).await;
            drop(closing);
            let end = Instant::now() + RESPONSE_TIMEOUT;
            while Instant::now() < end {
                sleep(IDLE_TIMEOUT_AFTER_SHUTDOWN).await;
                let Some(pool) = pool.upgrade() else { return };
                spawn_detached(close_all(pool.connections.remove_idle_for(IDLE_TIMEOUT_AFTER_SHUTDOWN)));
            }
        });
    }
}

/// Unlike dropping, this ends each session in order, so that the server logs no aborted connection.
async fn close_all<DB: SqlDriver>(sessions: Vec<Session<DB>>) {
    let close = |session: Session<DB>| timeout(UNRESPONSIVE_THRESHOLD, session.connection.close());
    sessions.into_iter().map(close).collect::<JoinSet<_>>().join_all().await;
}
