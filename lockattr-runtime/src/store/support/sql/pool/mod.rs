//! The store's own few connections. Their I/O runs on the keeper.
//!
//! `sqlx::Pool` is not used because it cannot prioritize renewals, and pings every connection that is returned. At the
//! server's `max_connections` it retries the connect (PostgreSQL) or fails (MySQL) instead of reusing a freed connection.
//!
//! Invariant: a request that was sent ends even if its caller has gone, and no request waits for ever. One that takes too long
//! loses its connection.

mod grow;
pub(crate) mod idle;

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use sqlx::{AssertSqlSafe, Executor};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

use self::idle::{IdleList, InUse, NotOpen};
use super::commits::Commits;
use super::login::{Login, NotConnected};
use super::server::{Failed, Server};
use crate::lease::Lease;
use crate::rt::fork::Process;
use crate::rt::keeper::Keeper;
use crate::store::adapter::cas::Lines;
use crate::store::support::batch::{Batch, Batcher};
use crate::store::support::priority::{Acquisitions, Urgency};
use crate::store::support::task::{self, Inherited, Pending, check_fork, unless_cancelled};

/// The most connections that a store uses. As many more may exist that have stopped answering.
const MOST: usize = 4;
/// Acquisitions and other requests that can wait use at most this many, and so do releases: thousands of locks may be given
/// back at once. A renewal waits behind a few of them at most.
const SHARED: usize = MOST - 1;
/// After this long, a request that is connecting also accepts a connection that another request frees.
const SLOW_CONNECT: Duration = Duration::from_millis(250);
/// A connection that gives no answer for this long may have lost its server. Then the idle ones have lost it too.
const SILENCE: Duration = Duration::from_secs(1);
/// Longer than the core's own five seconds, so the core has gone on by then.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Pool<DB: Server> {
    pub(crate) login: Login<DB>,
    idle_list: IdleList<DB::Connection>,
    all: Semaphore,
    shared: Semaphore,
    ending: Semaphore,
    silent: Semaphore,
    /// Limits the handshakes that outlive their request.
    handshakes: Arc<Semaphore>,
    pub(crate) groups: Lines,
    pub(crate) batcher: Batcher,
    acquiring: Acquisitions,
    pending: Pending,
    commits: Commits,
    process: Process,
}

impl<DB: Server> Pool<DB>
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    /// Does not connect yet.
    pub(crate) fn new(login: Login<DB>) -> Self {
        let acquiring = Acquisitions::default();
        Self {
            login,
            idle_list: IdleList::default(),
            all: Semaphore::new(MOST),
            shared: Semaphore::new(SHARED),
            ending: Semaphore::new(SHARED),
            silent: Semaphore::new(MOST),
            handshakes: Arc::new(Semaphore::new(SHARED)),
            groups: Lines::default(),
            batcher: Batcher::new(MOST, acquiring.clone()),
            acquiring,
            pending: Pending::default(),
            commits: Commits::default(),
            process: Process::this(),
        }
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.process.is_forked()
    }

    /// Sends the statements as one message, and returns the rows of all of them.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        urgency: Urgency,
        text: String,
    ) -> Result<Vec<DB::Row>, Failed> {
        self.ask_with(urgency, || Some(text)).await
    }

    /// Fills `batch` once there is a connection for it, and sends its statements unless it is empty.
    pub(crate) async fn ask_batch(
        self: &Arc<Self>,
        batch: &Arc<Batch>,
        text: impl FnOnce(&[Lease]) -> String + Send + 'static,
    ) -> Result<Vec<DB::Row>, Failed> {
        let batch = Arc::clone(batch);
        self.ask_with(batch.urgency(), move || (!batch.leases().is_empty()).then(|| text(batch.leases())))
            .await
    }

    async fn ask_with(
        self: &Arc<Self>,
        urgency: Urgency,
        text: impl FnOnce() -> Option<String> + Send + 'static,
    ) -> Result<Vec<DB::Row>, Failed> {
        check_fork(self.is_forked(), Inherited::Store).map_err(|why| Failed::Before(why.to_owned()))?;
        let keeper = Keeper::get().map_err(|error| Failed::Before(error.to_string()))?;
        let this = Arc::clone(self);
        let acquiring = self.acquiring.begin(urgency);
        let answer = async move {
            let answer = this.answer(urgency, text).await;
            drop(acquiring);
            answer
        };
        let answer = self
            .pending
            .spawn(&keeper, urgency.kind(), answer)
            .map_err(|why| Failed::Before(why.to_owned()))?;
        answer.await.unwrap_or(Err(Failed::Silent))
    }

    async fn answer(
        self: &Arc<Self>,
        urgency: Urgency,
        text: impl FnOnce() -> Option<String>,
    ) -> Result<Vec<DB::Row>, Failed> {
        let in_line = match urgency {
            Urgency::First => None,
            Urgency::Release(owner) => {
                self.acquiring.until_ended(owner).await;
                Some(permit(&self.ending).await?)
            }
            Urgency::InLine | Urgency::Acquire(_) => Some(permit(&self.shared).await?),
        };
        let permits = (permit(&self.all).await?, in_line);
        let was_sent_promptly = AtomicBool::new(false);
        let mut request = pin!(self.request(urgency, text, &was_sent_promptly));
        if let Ok(answer) = timeout(SILENCE, &mut request).await {
            return answer;
        }
        // A request that had to wait for its connection says nothing about those that are open.
        if was_sent_promptly.load(Ordering::Relaxed) {
            self.idle_list.clear();
        }
        // From here on this request does not hold up others, unless many connections have stopped answering.
        let _permits = match self.silent.try_acquire() {
            Ok(silent) => {
                drop(permits);
                (silent, None)
            }
            Err(_) => permits,
        };
        request.await
    }

    async fn request(
        self: &Arc<Self>,
        urgency: Urgency,
        text: impl FnOnce() -> Option<String>,
        was_sent_promptly: &AtomicBool,
    ) -> Result<Vec<DB::Row>, Failed> {
        let is_urgent = matches!(urgency, Urgency::First | Urgency::Release(_));
        let started = Instant::now();
        let mut connection = self.connection(is_urgent).await?;
        was_sent_promptly.store(started.elapsed() < SLOW_CONNECT, Ordering::Relaxed);
        let mut opens_transaction = false;
        let rows = async {
            // Operators can still inspect locks while commits are stuck.
            if urgency != Urgency::InLine && self.commits.are_stuck::<DB>(&mut connection).await? {
                return Ok(None);
            }
            let Some(text) = text() else { return Ok(Some(Vec::new())) };
            opens_transaction = text.contains("start transaction;");
            (&mut *connection).fetch_all(sqlx::raw_sql(AssertSqlSafe(text))).await.map(Some)
        };
        match timeout(ANSWER_TIMEOUT, rows).await {
            Ok(Ok(rows)) => {
                connection.give_back();
                rows.ok_or_else(|| {
                    Failed::Before(format!(
                        "earlier commits are stuck on the {} server, probably waiting for a synchronous standby; \
                         restore the standby or remove it from the server's configuration",
                        DB::PRODUCT
                    ))
                })
            }
            Ok(Err(error)) => {
                match error.as_database_error() {
                    // The server has skipped the message's `commit`. Closing the connection rolls back.
                    Some(said) if opens_transaction && !DB::ends(said) => drop(connection),
                    Some(said) if !DB::ends(said) => connection.give_back(),
                    // Whatever ended this connection has probably ended the others.
                    _ => self.idle_list.clear(),
                }
                Err(Failed::Said(error))
            }
            Err(_) => {
                self.commits.timed_out();
                self.idle_list.clear();
                Err(Failed::Silent)
            }
        }
    }

    /// An idle connection or a new one. If the server refuses a new one, the first that another request of this store
    /// gives back: a server that has no connection left must not keep a lock from being renewed or given back.
    async fn connection(self: &Arc<Self>, is_urgent: bool) -> Result<InUse<DB::Connection>, Failed> {
        let end = Instant::now() + ANSWER_TIMEOUT;
        loop {
            if let Some(idle) = self.idle_list.idle() {
                return Ok(idle);
            }
            let why = match self.grow(is_urgent).await {
                Ok(connection) if task::is_cancelled() => {
                    connection.give_back();
                    return Err(Failed::Before(task::CANCELLED.to_owned()));
                }
                Ok(connection) => return Ok(connection),
                Err(NotConnected { why, is_from_server: true }) => why,
                Err(NotConnected { why, .. }) => return Err(why),
            };
            match timeout_at(end, self.idle_list.next(is_urgent)).await {
                Ok(Ok(connection)) if task::is_cancelled() => {
                    connection.give_back();
                    return Err(Failed::Before(task::CANCELLED.to_owned()));
                }
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(NotOpen::Closed)) => {}
                Ok(Err(NotOpen::None)) | Err(_) => return Err(why),
            }
        }
    }
}

async fn permit(semaphore: &Semaphore) -> Result<SemaphorePermit<'_>, Failed> {
    let permit = unless_cancelled(timeout(ANSWER_TIMEOUT, semaphore.acquire())).await;
    match permit.map_err(|why| Failed::Before(why.to_owned()))? {
        Ok(Ok(permit)) => Ok(permit),
        Ok(Err(_)) => Err(Failed::Before("the store is closed".to_owned())),
        Err(_) => Err(Failed::Before(
            "timed out waiting for a connection; the database is blocked or overloaded".to_owned(),
        )),
    }
}

impl<DB: Server> fmt::Debug for Pool<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The driver's options contain the password.
        f.debug_struct("Connections").field("server", &DB::PRODUCT).finish_non_exhaustive()
    }
}

impl<DB: Server> Drop for Pool<DB> {
    fn drop(&mut self) {
        if self.process.is_forked() {
            // Closing the connections here would end the parent process's sessions.
            self.idle_list.forget();
            self.login.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    #[cfg(feature = "mysql")]
    use sqlx::mysql::{MySql, MySqlConnectOptions};
    #[cfg(feature = "postgres")]
    use sqlx::postgres::{PgConnectOptions, Postgres};

    use super::*;
    use crate::store::support::sql::Settings;
    use crate::store::support::sql::server::Options;

    fn logs<DB: Server>(options: Options<DB>) -> String
    where
        Options<DB>: fmt::Debug,
    {
        let login = Login::<DB>::new(Settings::Own(options), None);
        let options = format!("{:?}", login.hosts());
        options.split_once("log_settings").expect("the driver's options tell").1.to_owned()
    }

    #[test]
    fn statements_are_not_logged() {
        let off = |logs: &str| logs.matches("level: Off").count();
        #[cfg(feature = "mysql")]
        assert_eq!(off(&logs::<MySql>(MySqlConnectOptions::new())), 2);
        #[cfg(feature = "postgres")]
        assert_eq!(off(&logs::<Postgres>(PgConnectOptions::new())), 2);
    }
}
