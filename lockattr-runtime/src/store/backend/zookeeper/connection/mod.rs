//! A pool of ZooKeeper sessions, each with a timeout longer than the leases whose markers it owns.
//!
//! Invariant: a session outlasts each lease whose marker it owns, counted from that lease's last request, whatever
//! happens to this process and to the member that it talks to. Sessions are left to expire, never closed, since a
//! marker may also cover other processes that share the key.

pub(crate) mod heartbeat;
mod hosts;
#[cfg(test)]
mod tests;
pub(super) mod tls;

use std::collections::VecDeque;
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
use crate::store::support::dns;
use crate::time::Moment;
use crate::timeouts::MAX_REQUEST_TIMEOUT;

/// The driver's prefix for a host that uses TLS.
pub(super) const TLS_PREFIX: &str = "tcp+tls://";
/// The minimum session timeout of a server with default settings: twice its `tickTime` of two seconds.
const DEFAULT_MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(4);
/// A longer session timeout than any server allows. A server lowers it to its own maximum, which reveals that maximum.
const MAX_SESSION_TIMEOUT: Duration = Duration::from_hours(24);
/// The timeout for finding a reachable server and opening a session on it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for a response.
const RESPONSE_TIMEOUT: Duration = MAX_REQUEST_TIMEOUT.saturating_add(Duration::from_secs(3));
/// How long a request waits for a disconnected session while the driver switches to another server.
const RECONNECT_TIMEOUT: Duration = Duration::from_millis(700);
/// How many times an idempotent request is attempted if its connection keeps breaking.
const MAX_IDEMPOTENT_ATTEMPTS: usize = 3;
/// How many session IDs `SessionPool::recent_session_ids` keeps: several times as many as there are open sessions.
const MAX_RECENT_SESSIONS: usize = 64;
/// The limit on the total path length of the markers that one session creates. ZooKeeper closes a session in one
/// transaction that lists all those paths. If that transaction exceeds `jute.maxbuffer`, 1 MB by default, the servers
/// fail and cannot restart (ZOOKEEPER-4306).
const MAX_SESSION_PATH_BYTES: usize = 400_000;

pub(super) struct Connection {
    connector: Connector,
    hosts: String,
    /// The server's limits on session timeouts.
    min_session_timeout: Duration,
    max_session_timeout: Duration,
    pool: Arc<Mutex<SessionPool>>,
}

/// The sessions that can be used for requests and new markers.
#[derive(Default)]
struct SessionPool {
    sessions: Vec<Session>,
    /// The IDs of the most recently used sessions, by which the store recognizes its own markers. Sessions that have
    /// left the pool are included, because a server restart resets their timeouts and so keeps their markers alive.
    recent_session_ids: VecDeque<i64>,
}

/// What a marker that is about to be written requires of its session.
#[derive(Clone, Copy)]
pub(super) struct MarkerSessionRequirements {
    pub(super) ttl: Duration,
    pub(super) path_bytes: usize,
    /// The ID of the session that owns the key's existing marker, if there is one.
    pub(super) session: Option<i64>,
}

type LazySession = Arc<OnceCell<Arc<HeartbeatSession>>>;

struct Session {
    timeout: Duration,
    client: LazySession,
    last_used: Moment,
    /// The total path length of all markers that were assigned to this session. Deleted markers still count, so that
    /// this is an upper bound even if responses are lost.
    path_bytes: usize,
}

impl Session {
    /// The driver's state of the session, or `None` if the session has not been opened yet.
    fn state(&self) -> Option<SessionState> {
        self.client.get().map(|monitored| monitored.client.state())
    }

    fn is_connected(&self) -> bool {
        self.state() == Some(SessionState::SyncConnected)
    }

    /// Whether the session must leave the pool because it is idle, full, terminated or has missed its heartbeats. Its
    /// existing markers move to another session when they are renewed.
    fn should_leave_pool(&self, now: Moment) -> bool {
        now.since(self.last_used) > self.timeout * 2
            || self.path_bytes >= MAX_SESSION_PATH_BYTES
            || self.state().is_some_and(SessionState::is_terminated)
            || self.client.get().is_some_and(|monitored| monitored.has_missed_heartbeats(now))
    }
}

/// Disconnects retired sessions, even while there are no requests.
async fn prune_sessions_periodically(pool: Weak<Mutex<SessionPool>>, interval: Duration) {
    while let Some(pool) = pool.upgrade() {
        pool.lock().sessions.retain(|session| !session.should_leave_pool(Moment::now()));
        drop(pool);
        sleep(interval).await;
    }
}

impl Connection {
    /// Connects, and determines the server's limits on session timeouts.
    pub(super) async fn connect_and_probe_session_limits(
        connector: Connector,
        hosts: String,
    ) -> Result<Self, StoreError> {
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
        connection.remember_session_id(&first);
        let first = HeartbeatSession::start(first, connection.max_heartbeat_gap());

        // Open a second session only to learn the server's maximum timeout. Dropping its client closes it at once.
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

        tokio::spawn(prune_sessions_periodically(
            Arc::downgrade(&connection.pool),
            connection.max_heartbeat_gap(),
        ));

        Ok(connection)
    }

    /// How much longer a session's timeout must be than the TTL of its leases.
    ///
    /// The leader expires sessions, but learns of a request to another server up to half a tick (ZooKeeper's
    /// `tickTime`) later. If that server dies first, the last activity that the leader knows of is up to another half
    /// tick older. Together that is one tick, which is half of the default minimum timeout.
    fn session_timeout_margin(&self) -> Duration {
        self.min_session_timeout / 2
    }

    fn max_heartbeat_gap(&self) -> Duration {
        self.session_timeout_margin() / 2
    }

    pub(super) fn ttl_range(&self) -> TtlRange {
        TtlRange::new(
            self.session_timeout_margin(),
            self.max_session_timeout.saturating_sub(self.session_timeout_margin()),
        )
    }

    /// The session timeout for a lease with a TTL of `span`, rounded up to one of a few values, each about a quarter
    /// longer than the previous one.
    ///
    /// Each distinct timeout needs its own session and connection. Without rounding there would be many, because the
    /// remaining time of a shared key's leases differs with each write.
    fn session_timeout_for(&self, span: Duration) -> Duration {
        let mut session_timeout = self.min_session_timeout;
        while session_timeout < span + self.session_timeout_margin() {
            session_timeout += self.session_timeout_margin().max(session_timeout / 4);
        }
        // ZooKeeper's protocol sends the timeout in whole milliseconds, so round up.
        let millis = session_timeout.as_micros().div_ceil(1_000);
        Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)).min(self.max_session_timeout)
    }

    /// Prefers names to addresses, since Kerberos needs them, and a session then follows a server that moves.
    async fn connect(&self, session_timeout: Duration, is_detached: bool) -> Result<Client, StoreError> {
        if dns::is_any_lookup_slow()
            && let Some(addresses) = hosts::fallback_addresses(&self.hosts).await
        {
            return match self.connect_to(&addresses, session_timeout, is_detached).await {
                Err(error) => self.connect_to(&self.hosts, session_timeout, is_detached).await.or(Err(error)),
                connected => connected,
            };
        }
        let by_name = self.connect_to(&self.hosts, session_timeout, is_detached).await;
        if by_name.as_ref().is_err_and(StoreError::is_retryable)
            && let Some(addresses) = hosts::fallback_addresses(&self.hosts).await
        {
            return self.connect_to(&addresses, session_timeout, is_detached).await;
        }
        by_name
    }

    async fn connect_to(
        &self,
        hosts: &str,
        session_timeout: Duration,
        is_detached: bool,
    ) -> Result<Client, StoreError> {
        let mut connector = self
            .connector
            .clone()
            .with_session_timeout(session_timeout)
            // After this long without a response, the driver switches to the next server. It sends a ping at half this
            // interval.
            .with_connection_timeout(self.session_timeout_margin().min(DEFAULT_MIN_SESSION_TIMEOUT / 2))
            .with_readonly(false)
            .with_fail_eagerly();
        if is_detached {
            connector = connector.with_detached();
        }
        match timeout(CONNECT_TIMEOUT, Box::pin(connector.connect(hosts))).await {
            Ok(Ok(client)) => Ok(client),
            Ok(Err(Error::NoHosts | Error::Timeout)) | Err(_) => Err(self.no_response_error()),
            // A server that has reached its connection limit closes the connection at once, which may cause an I/O
            // error rather than a timeout.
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
        self.remember_session_id(&client);
        Ok(HeartbeatSession::start(client, self.max_heartbeat_gap()))
    }

    fn remember_session_id(&self, client: &Client) {
        let mut pool = self.pool();
        pool.recent_session_ids.push_front(client.session_id().0);
        pool.recent_session_ids.truncate(MAX_RECENT_SESSIONS);
    }

    /// Opens a session outside the pool, which is closed when its client is dropped. It must not be used for markers.
    pub(super) async fn open_unpooled_session(&self) -> Result<Client, StoreError> {
        self.connect(self.min_session_timeout, false).await
    }

    pub(super) fn url(&self) -> String {
        let secure = if self.hosts.starts_with(TLS_PREFIX) { "s" } else { "" };
        format!("zookeeper{secure}://{}", self.hosts.replace(TLS_PREFIX, ""))
    }

    /// The error for when no server responded. It lists the likely causes, because the driver does not report the real
    /// one.
    fn no_response_error(&self) -> StoreError {
        let tls = " that its certificate matches `ca=` and the hostname, that it accepts `cert=` (if that has \
                   expired, renew it, and restart this process),";
        StoreError::refused(format!(
            "no server of {} responded; check that the ensemble has a leader,{} and that this host has not \
             reached `maxClientCnxns`",
            self.url(),
            if self.hosts.starts_with(TLS_PREFIX) { tls } else { "" },
        ))
    }

    fn pool(&self) -> MutexGuard<'_, SessionPool> {
        self.pool.lock()
    }

    /// Whether `session` is the ID of a session that this store opened and used recently.
    pub(super) fn is_recent_own_session(&self, session: i64) -> bool {
        self.pool().recent_session_ids.contains(&session)
    }

    /// Returns the client of a connected session, opening one if necessary. If `marker` is given, the session's timeout
    /// exceeds the marker's TTL, and the session is still below `MAX_SESSION_PATH_BYTES` when it is chosen.
    pub(super) async fn get_or_open_connected_client(
        &self,
        marker: Option<MarkerSessionRequirements>,
    ) -> Result<Client, StoreError> {
        for _ in 0..2 {
            let (client, session_timeout) = self.select_session(marker);
            let client =
                timeout(CONNECT_TIMEOUT, client.get_or_try_init(|| self.open_session(session_timeout))).await;
            let session = client.map_err(|_| self.no_response_error())??;
            if timeout(RECONNECT_TIMEOUT, wait_until_connected(&session.client)).await.is_ok() {
                dispatch::fail_if_caller_cancelled()?;
                if marker.is_some() && session.has_missed_heartbeats(Moment::now()) {
                    continue;
                }
                return Ok(session.client.clone());
            }
            // Drop the disconnected sessions rather than wait for them: the driver's reconnect backoff keeps growing,
            // whereas a new session connects at once.
            self.pool().sessions.retain(|session| session.state().is_none() || session.is_connected());
        }
        Err(self.no_response_error())
    }

    /// Returns a pooled session and its timeout: one with the timeout that `marker` needs or, without a marker, any
    /// connected one. If there is none, adds an unopened session to the pool. Counts the marker's path against the
    /// session's limit.
    fn select_session(&self, marker: Option<MarkerSessionRequirements>) -> (LazySession, Duration) {
        let wanted = marker.map_or(self.min_session_timeout, |marker| self.session_timeout_for(marker.ttl));
        // The transaction that closes the session stores a four-byte length before each marker's path.
        let path_bytes = marker.map_or(0, |marker| marker.path_bytes + 4);

        let mut pool = self.pool();
        let SessionPool { sessions, recent_session_ids } = &mut *pool;
        let now = Moment::now();
        sessions.retain(|session| !session.should_leave_pool(now));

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
                // Move the session's ID to the front of the list, so that only the IDs of unused sessions are evicted.
                recent_session_ids.retain(|other| *other != id);
                recent_session_ids.push_front(id);
            }
            return (Arc::clone(&session.client), session.timeout);
        }

        let client = Arc::default();
        sessions.push(Session { timeout: wanted, client: Arc::clone(&client), last_used: now, path_bytes });
        (client, wanted)
    }

    /// Sends an idempotent request, and retries it if the connection breaks.
    pub(super) async fn send_idempotent<T, W>(
        &self,
        request: impl Fn(Client) -> W + Send + Sync,
    ) -> Result<T, StoreError>
    where
        W: Future<Output = Result<T, Error>> + Send,
    {
        let mut round = 1;
        loop {
            match timeout(RESPONSE_TIMEOUT, request(self.get_or_open_connected_client(None).await?)).await {
                Ok(Ok(response)) => return Ok(response),
                Ok(Err(error)) if !is_outcome_unknown(&error) => return Err(request_error(&error)),
                Ok(Err(_)) if round < MAX_IDEMPOTENT_ATTEMPTS => round += 1,
                Ok(Err(error)) => return Err(StoreError::refused(error)),
                Err(_) => return Err(self.no_response_error()),
            }
        }
    }

    /// Waits for the response to a write. A timeout is reported as an unknown outcome, since the write may have been
    /// applied.
    pub(super) async fn with_response_timeout<T>(
        &self,
        change: impl Future<Output = T>,
    ) -> Result<T, StoreError> {
        let timed_out =
            |_| StoreError::unknown(format!("ZooKeeper did not respond within {RESPONSE_TIMEOUT:?}"));
        timeout(RESPONSE_TIMEOUT, change).await.map_err(timed_out)
    }
}

/// Waits until the client is connected to a server.
async fn wait_until_connected(client: &Client) {
    let mut states = client.state_watcher();
    while client.state() != SessionState::SyncConnected {
        states.changed().await;
    }
}
