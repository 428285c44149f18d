//! A pool of ZooKeeper sessions, each with a timeout longer than the leases whose markers it owns.
//!
//! Invariant: a session outlasts each lease whose marker it owns, counted from that lease's last request, whatever
//! happens to this process and to the member that it talks to. Sessions are left to expire, never closed, since a
//! marker may also cover other processes that share the key.

pub(crate) mod heartbeat;
#[cfg(test)]
mod tests;
pub(super) mod tls;

use std::collections::VecDeque;
use std::future::Future;
use std::sync::{Arc, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};
use zookeeper_client::{Client, Connector, Error, SessionState};

use self::heartbeat::HeartbeatSession;
use super::error::{is_outcome_unknown, request_error};
use crate::error::StoreError;
use crate::rt::sync::Mutex;
use crate::store::contract::TtlRange;
use crate::store::dispatch;
use crate::time::Moment;

/// The driver's prefix for a host that uses TLS.
pub(super) const TLS_PREFIX: &str = "tcp+tls://";
/// The minimum session timeout of a server with default settings: two ticks.
const DEFAULT_MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(4);
/// More than any server allows, so requesting it reveals the server's maximum.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// How long it may take to find a member and open a session there.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a response may take. It exceeds the locker's own timeout of five seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a request waits while the driver switches to another member.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// How many times a read is attempted if connections break.
const MAX_READ_ATTEMPTS: usize = 3;
/// How many sessions are remembered: several times as many as are open at once.
const MAX_RECENT_SESSIONS: usize = 64;
/// How many bytes of paths a session may create markers for. ZooKeeper closes a session in one transaction that lists them
/// all. If that exceeds `jute.maxbuffer`, 1 MB by default, the servers fail and cannot restart (ZOOKEEPER-4306).
const MAX_PATH_BYTES: usize = 400_000;

pub(super) struct Connection {
    connector: Connector,
    hosts: String,
    /// The server's limits on session timeouts.
    min_session_timeout: Duration,
    max_session_timeout: Duration,
    pool: Arc<Mutex<SessionPool>>,
}

/// The sessions that may get further markers.
#[derive(Default)]
struct SessionPool {
    sessions: Vec<Session>,
    /// The IDs of the most recent sessions, including abandoned ones: a server restart resets their timeouts, so their
    /// markers stay that much longer.
    recent_ids: VecDeque<i64>,
}

/// A marker that is about to be written.
#[derive(Clone, Copy)]
pub(super) struct Marker {
    pub(super) ttl: Duration,
    pub(super) path_bytes: usize,
    /// The session that it belongs to now.
    pub(super) session: Option<i64>,
}

type LazySession = Arc<OnceCell<Arc<HeartbeatSession>>>;

struct Session {
    timeout: Duration,
    client: LazySession,
    last_used: Moment,
    /// The total for all markers that it was given. Deleted ones still count, so that this is an upper bound even if
    /// responses are lost.
    path_bytes: usize,
}

impl Session {
    /// `None` if it has not connected yet.
    fn state(&self) -> Option<SessionState> {
        self.client.get().map(|monitored| monitored.client.state())
    }

    fn is_connected(&self) -> bool {
        self.state() == Some(SessionState::SyncConnected)
    }

    /// Whether it gets no more markers. Those it has move to another session when they are renewed.
    fn is_retired(&self, now: Moment) -> bool {
        now.since(self.last_used) > self.timeout * 2
            || self.path_bytes >= MAX_PATH_BYTES
            || self.state().is_some_and(SessionState::is_terminated)
            || self.client.get().is_some_and(|monitored| monitored.is_stale(now))
    }
}

fn lock(pool: &Mutex<SessionPool>) -> MutexGuard<'_, SessionPool> {
    // Each use leaves the list consistent, so a panic elsewhere does not damage it.
    pool.lock()
}

/// Disconnects retired sessions, even while there are no requests.
async fn prune(pool: Weak<Mutex<SessionPool>>, interval: Duration) {
    while let Some(pool) = pool.upgrade() {
        lock(&pool).sessions.retain(|session| !session.is_retired(Moment::now()));
        drop(pool);
        sleep(interval).await;
    }
}

impl Connection {
    /// Connects, and determines the server's limits on session timeouts.
    pub(super) async fn new(connector: Connector, hosts: String) -> Result<Self, StoreError> {
        let pool = Arc::default();
        let mut connection = Self {
            connector,
            hosts,
            min_session_timeout: DEFAULT_MIN_SESSION_TIMEOUT,
            max_session_timeout: DEFAULT_MIN_SESSION_TIMEOUT,
            pool,
        };
        let first = connection.connect(DEFAULT_MIN_SESSION_TIMEOUT, true).await?;
        connection.min_session_timeout = first.session_timeout();
        connection.remember_session(&first);
        let first = HeartbeatSession::start(first, connection.max_heartbeat_gap());
        // It is closed at once.
        connection.max_session_timeout =
            connection.connect(MAX_SESSION_TIMEOUT, false).await?.session_timeout();
        let now = Moment::now();
        let client = Arc::new(OnceCell::new_with(Some(first)));
        connection.pool().sessions.push(Session {
            timeout: connection.min_session_timeout,
            client,
            last_used: now,
            path_bytes: 0,
        });
        tokio::spawn(prune(Arc::downgrade(&connection.pool), connection.max_heartbeat_gap()));
        Ok(connection)
    }

    /// How much longer a session's timeout is than its leases. The leader learns of a request to another member half a
    /// tick later; if that member dies first, the leader's last sign of life is up to another half tick older. Together
    /// that is one tick, which is half of the default minimum timeout.
    fn session_margin(&self) -> Duration {
        self.min_session_timeout / 2
    }

    fn max_heartbeat_gap(&self) -> Duration {
        self.session_margin() / 2
    }

    pub(super) fn ttl_range(&self) -> TtlRange {
        TtlRange::new(self.session_margin(), self.max_session_timeout.saturating_sub(self.session_margin()))
    }

    /// The session timeout for a lease of `span`: one of a few steps, each about a quarter longer than the previous
    /// one. The remaining time of a shared key's leases differs with each write, and each session costs a connection.
    fn session_timeout_for(&self, span: Duration) -> Duration {
        let mut session_timeout = self.min_session_timeout;
        while session_timeout < span + self.session_margin() {
            session_timeout += self.session_margin().max(session_timeout / 4);
        }
        // The protocol counts milliseconds.
        let millis = session_timeout.as_micros().div_ceil(1_000);
        Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)).min(self.max_session_timeout)
    }

    async fn connect(&self, session_timeout: Duration, is_detached: bool) -> Result<Client, StoreError> {
        let mut connector = self
            .connector
            .clone()
            .with_session_timeout(session_timeout)
            // After this long without a response, the driver switches to the next member. It pings twice as often.
            .with_connection_timeout(self.session_margin().min(DEFAULT_MIN_SESSION_TIMEOUT / 2))
            .with_readonly(false)
            .with_fail_eagerly();
        if is_detached {
            connector = connector.with_detached();
        }
        match timeout(CONNECT_TIMEOUT, Box::pin(connector.connect(&self.hosts))).await {
            Ok(Ok(client)) => Ok(client),
            Ok(Err(Error::NoHosts | Error::Timeout)) | Err(_) => Err(self.no_response_error()),
            // A server that closes the connection at once may cause an I/O error instead.
            Ok(Err(error)) if is_outcome_unknown(&error) => Err(StoreError::refused(format!(
                "{error}; check that this host has not reached `maxClientCnxns`"
            ))),
            Ok(Err(error)) => Err(request_error(&error)),
        }
    }

    /// Opens a session with a timeout of at least `min_timeout`.
    async fn open_session(&self, min_timeout: Duration) -> Result<Arc<HeartbeatSession>, StoreError> {
        let client = self.connect(min_timeout, true).await?;
        if client.session_timeout() < min_timeout {
            return Err(StoreError::refused(
                "the ZooKeeper servers have different session limits; set the same `maxSessionTimeout` on \
                 all of them",
            )
            .not_retryable());
        }
        self.remember_session(&client);
        Ok(HeartbeatSession::start(client, self.max_heartbeat_gap()))
    }

    fn remember_session(&self, client: &Client) {
        let mut pool = self.pool();
        pool.recent_ids.push_front(client.session_id().0);
        pool.recent_ids.truncate(MAX_RECENT_SESSIONS);
    }

    /// Opens a session for no markers, which is closed when its client is dropped.
    pub(super) async fn temporary_session(&self) -> Result<Client, StoreError> {
        self.connect(self.min_session_timeout, false).await
    }

    pub(super) fn url(&self) -> String {
        let secure = if self.hosts.starts_with(TLS_PREFIX) { "s" } else { "" };
        format!("zookeeper{secure}://{}", self.hosts.replace(TLS_PREFIX, ""))
    }

    /// The driver does not report why connecting failed.
    fn no_response_error(&self) -> StoreError {
        let tls = " that its certificate matches `ca=` and the hostname, that it accepts `cert=`,";
        StoreError::refused(format!(
            "no server of {} responded; check that the ensemble has a leader,{} and that this host has not \
             reached `maxClientCnxns`",
            self.url(),
            if self.hosts.starts_with(TLS_PREFIX) { tls } else { "" },
        ))
    }

    fn pool(&self) -> MutexGuard<'_, SessionPool> {
        lock(&self.pool)
    }

    /// Whether it is a session of this store.
    pub(super) fn owns_session(&self, session: i64) -> bool {
        self.pool().recent_ids.contains(&session)
    }

    /// A connected session. If `marker` is given, the session outlasts it and has room for it.
    pub(super) async fn client(&self, marker: Option<Marker>) -> Result<Client, StoreError> {
        for _ in 0..2 {
            let (client, session_timeout) = self.select_session(marker);
            let client =
                timeout(CONNECT_TIMEOUT, client.get_or_try_init(|| self.open_session(session_timeout))).await;
            let session = client.map_err(|_| self.no_response_error())??;
            if timeout(RECONNECT_TIMEOUT, wait_until_connected(&session.client)).await.is_ok() {
                dispatch::check_caller()?;
                if marker.is_some() && session.is_stale(Moment::now()) {
                    continue;
                }
                return Ok(session.client.clone());
            }
            // The driver's reconnect backoff keeps growing, whereas a new session connects at once.
            self.pool().sessions.retain(|session| session.state().is_none() || session.is_connected());
        }
        Err(self.no_response_error())
    }

    /// A session with the timeout that `marker` needs or, without a marker, any connected one.
    fn select_session(&self, marker: Option<Marker>) -> (LazySession, Duration) {
        let wanted = marker.map_or(self.min_session_timeout, |marker| self.session_timeout_for(marker.ttl));
        // The transaction has four bytes of length before each path.
        let path_bytes = marker.map_or(0, |marker| marker.path_bytes + 4);
        let mut pool = self.pool();
        let SessionPool { sessions, recent_ids } = &mut *pool;
        let now = Moment::now();
        sessions.retain(|session| !session.is_retired(now));
        let fits =
            |session: &&mut Session| session.timeout == wanted || marker.is_none() && session.is_connected();
        let order = |session: &&mut Session| (!session.is_connected(), session.timeout);
        if let Some(session) = sessions.iter_mut().filter(fits).min_by_key(order) {
            session.last_used = now;
            let id = session.client.get().map(|monitored| monitored.client.session_id().0);
            if id.is_none() || id != marker.and_then(|marker| marker.session) {
                session.path_bytes += path_bytes;
            }
            if let Some(id) = id {
                // Moves it to the front, so that only unused IDs are evicted.
                recent_ids.retain(|other| *other != id);
                recent_ids.push_front(id);
            }
            return (Arc::clone(&session.client), session.timeout);
        }
        let client = Arc::default();
        sessions.push(Session { timeout: wanted, client: Arc::clone(&client), last_used: now, path_bytes });
        (client, wanted)
    }

    /// Sends an idempotent request, and retries it if the connection breaks.
    pub(super) async fn read<T, W>(
        &self,
        request: impl Fn(Client) -> W + Send + Sync,
    ) -> Result<T, StoreError>
    where
        W: Future<Output = Result<T, Error>> + Send,
    {
        let mut round = 1;
        loop {
            match timeout(RESPONSE_TIMEOUT, request(self.client(None).await?)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) if !is_outcome_unknown(&error) => return Err(request_error(&error)),
                Ok(Err(_)) if round < MAX_READ_ATTEMPTS => round += 1,
                Ok(Err(error)) => return Err(StoreError::refused(error)),
                Err(_) => return Err(self.no_response_error()),
            }
        }
    }

    /// Waits for the response to a write.
    pub(super) async fn with_response_timeout<T>(
        &self,
        change: impl Future<Output = T>,
    ) -> Result<T, StoreError> {
        let timed_out =
            |_| StoreError::unknown(format!("ZooKeeper did not respond within {RESPONSE_TIMEOUT:?}"));
        timeout(RESPONSE_TIMEOUT, change).await.map_err(timed_out)
    }
}

/// Waits until the client has a member to talk to.
async fn wait_until_connected(client: &Client) {
    let mut states = client.state_watcher();
    while client.state() != SessionState::SyncConnected {
        states.changed().await;
    }
}
