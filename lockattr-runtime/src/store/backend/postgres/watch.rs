//! Notifications of other processes: one connection listens on the channel of the table.
//!
//! Invariant: the store listens only in a session that was opened for it. If a proxy lent that session out again,
//! it would still get notifications, and the next user's driver might take them for the answer to something else.

use std::sync::Arc;
use std::time::Duration;

use sqlx::postgres::{PgConnectOptions, PgListener, PgPoolOptions, Postgres};
use sqlx::{AssertSqlSafe, Error, Executor as _, Row as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::queries;
use crate::error::StoreError;
use crate::store::support::broadcast::Broadcast;
use crate::store::support::sql::{Pool, Server, Table};

/// How long connecting may take, and every answer.
const ANSWER: Duration = Duration::from_secs(5);
/// How often the store checks that the connection still works and the table is still the same.
const LOOK: Duration = Duration::from_secs(30);

/// Receives notifications until that fails, and returns the reason.
pub(super) async fn listen(connections: Arc<Pool<Postgres>>, table: Table, hints: Broadcast) -> StoreError {
    let options = match connections.login.options().await {
        Ok(options) => options,
        Err(why) => return StoreError::refused(why),
    };
    let address = Postgres::address(&options);
    StoreError::refused(match receive(options, &table, &hints).await {
        Ok(()) => "the `LISTEN` connection was lost".to_owned(),
        Err(error) => Postgres::explain_connect(&error, &address).0,
    })
}

async fn receive(options: PgConnectOptions, table: &Table, hints: &Broadcast) -> Result<(), Error> {
    // The driver's listener accepts only a connection from a pool.
    let pool = PgPoolOptions::new()
        .max_connections(1)
        .acquire_timeout(ANSWER)
        .idle_timeout(None)
        .max_lifetime(None)
        .connect_lazy_with(options.options([(queries::MARK, "on")]));
    let mut listener = PgListener::connect_with(&pool).await?;
    listener.eager_reconnect(false);
    let mut listens_on = String::new();
    loop {
        let text = AssertSqlSafe(queries::channel(table));
        let row = timeout(ANSWER, listener.fetch_one(sqlx::raw_sql(text))).await.map_err(|_| silent())??;
        if !row.try_get::<bool, _>("is_own")? {
            return Err(Error::Io(std::io::Error::other(
                "`LISTEN` does not work through a connection pooler",
            )));
        }
        let channel: String = row.try_get("channel")?;
        if channel != listens_on {
            let listening = async {
                listener.unlisten_all().await?;
                listener.listen(&channel).await
            };
            timeout(ANSWER, listening).await.map_err(|_| silent())??;
            listens_on = channel;
            // The server does not repeat earlier notifications. This makes every waiter ask once.
            hints.miss();
        }
        let look = Instant::now() + LOOK;
        while let Ok(received) = timeout_at(look, listener.try_recv()).await {
            let Some(freed) = received? else { return Ok(()) };
            hints.send(&Arc::from(freed.payload()));
        }
    }
}

fn silent() -> Error {
    Error::Io(std::io::ErrorKind::TimedOut.into())
}
