//! The connection that listens for handoffs, and for all releases in the table if that is enabled.
//!
//! Invariant: the store listens only in a session that was opened for it. If a proxy lent that session out again,
//! it would still get notifications, and the next user's driver might take them for the answer to something else.

mod offers;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use sqlx::postgres::{PgConnectOptions, PgListener, PgPoolOptions, Postgres};
use sqlx::{AssertSqlSafe, Error, Executor as _, Row as _};
use tokio::time::{Instant, timeout, timeout_at};

pub(super) use self::offers::{Offers, Session};
use super::error::is_denied;
use super::queries;
use crate::error::StoreError;
use crate::lease::Owner;
use crate::rt::future::until;
use crate::store::contract::Wake;
use crate::store::support::broadcast::Broadcast;
use crate::store::support::sql::{Pool, Server, Table};

/// How long connecting may take, and every answer.
const ANSWER: Duration = Duration::from_secs(5);
/// How often the store checks that the connection still works and the table is still the same.
const LOOK: Duration = Duration::from_secs(30);
/// A pooler either drops the session's mark, or rejects it with these words.
const POOLER: &str = "unsupported startup parameter";

#[derive(Clone)]
pub(super) struct Subscription {
    pub(super) pool: Arc<Pool<Postgres>>,
    pub(super) table: Table,
    pub(super) offers: Arc<Offers>,
    pub(super) wants_releases: bool,
}

/// Marks the session as closed when its task fails or is dropped.
struct Closed<'a>(&'a Offers);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.set_session(Session::Closed);
    }
}

impl Subscription {
    /// Receives notifications until that fails, and returns the reason.
    pub(super) async fn listen(self, wakes: Broadcast) -> StoreError {
        if !self.wants_releases {
            self.offers.needs_session.notified().await;
        }
        let options = match self.pool.login.options().await {
            Ok(options) => options,
            Err(why) => return StoreError::refused(why),
        };
        let address = Postgres::address(&options);
        match self.receive(options, &wakes).await {
            Ok(()) => StoreError::refused("the `LISTEN` connection was lost"),
            Err(error) if error.to_string().contains(POOLER) => {
                tracing::debug!("`LISTEN` does not work through a connection pooler, so waiters poll");
                self.offers.set_session(Session::Unavailable);
                wakes.miss();
                pending().await
            }
            Err(error) => StoreError::refused(Postgres::explain_connect(&error, &address).0),
        }
    }

    async fn receive(&self, options: PgConnectOptions, wakes: &Broadcast) -> Result<(), Error> {
        // The driver's listener accepts only a connection from a pool.
        let pool = PgPoolOptions::new()
            .max_connections(1)
            .acquire_timeout(ANSWER)
            .idle_timeout(None)
            .max_lifetime(None)
            .connect_lazy_with(options.options([(queries::MARK, "on")]));
        let mut listener = PgListener::connect_with(&pool).await?;
        listener.eager_reconnect(false);
        let (_closed, mut releases) = (Closed(&self.offers), String::new());
        let session = Owner::random().as_uuid().as_u64_pair().1 >> 1;
        let grants = format!("{}{session:016x}", queries::CHANNEL);
        loop {
            let text = AssertSqlSafe(queries::channel(&self.table));
            let row =
                timeout(ANSWER, listener.fetch_one(sqlx::raw_sql(text))).await.map_err(|_| silent())??;
            if !row.try_get::<bool, _>("is_own")? {
                return Err(Error::Io(std::io::Error::other(POOLER)));
            }
            let channel: String = row.try_get("channel")?;
            if channel != releases {
                let subscribe = async {
                    listener.unlisten_all().await?;
                    let lock = AssertSqlSafe(format!("select pg_advisory_lock({session})"));
                    let is_locked = match listener.execute(sqlx::raw_sql(lock)).await {
                        Ok(_) => true,
                        Err(error) if error.as_database_error().is_some_and(is_denied) => false,
                        Err(error) => return Err(error),
                    };
                    listener
                        .listen_all([&*grants].into_iter().chain(self.wants_releases.then_some(&*channel)))
                        .await?;
                    Ok::<_, Error>(if is_locked { Session::Listening(session) } else { Session::Unavailable })
                };
                self.offers.set_session(timeout(ANSWER, subscribe).await.map_err(|_| silent())??);
                releases = channel;
                // The server does not repeat earlier notifications. This makes every waiter poll once.
                wakes.miss();
            }
            let look = Instant::now() + LOOK;
            // After a failover, this session may be on a server that is no longer the primary.
            let mut obsolete = pin!(async {
                while self.offers.session() != Session::Closed {
                    self.offers.needs_session.notified().await;
                }
            });
            while let Ok(received) = timeout_at(look, until(&mut obsolete, pin!(listener.try_recv()))).await {
                let Some(notification) = received.transpose()?.flatten() else { return Ok(()) };
                if notification.channel() != grants {
                    wakes.send(&Arc::from(notification.payload()));
                } else if let Some((watch, turn)) = self.offers.announce(notification.payload()) {
                    // A locker keeps its watch until it has withdrawn all its offers.
                    wakes.tell(watch, Wake::Granted(turn)).ok();
                }
            }
        }
    }
}

fn silent() -> Error {
    Error::Io(std::io::ErrorKind::TimedOut.into())
}
