//! Sessions with ZooKeeper, each longer than the leases whose marks live by it.
//!
//! Invariant: a session outlasts each lease that has its mark there, counted from that lease's last request, whatever
//! becomes of this process and of the member that it talks to. None is closed, since a mark may also stand for other
//! processes that share the key: a session ends by itself.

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

use self::heartbeat::Monitored;
use super::error::{is_unknown, of};
use crate::error::StoreError;
use crate::rt::sync::Mutex;
use crate::store::contract::TtlRange;
use crate::store::dispatch;
use crate::time::Moment;

/// The driver's prefix for a host that uses TLS.
pub(super) const TLS: &str = "tcp+tls://";
/// The shortest session of a server with the usual settings: two of its ticks.
const USUAL: Duration = Duration::from_secs(4);
/// More than any server allows.
const ENDLESS: Duration = Duration::from_secs(24 * 60 * 60);
/// How long it may take to find a member and to begin a session there.
const CONNECT: Duration = Duration::from_secs(5);
/// How long an answer may take. It is more than the core's own five seconds.
const ANSWER: Duration = Duration::from_secs(8);
/// How long a request waits while the driver goes on to another member.
const CHANGE: Duration = Duration::from_millis(700);
/// How often a reading is sent if connections break.
const ROUNDS: usize = 3;
/// How many sessions are remembered: several times as many as are open at once.
const KNOWN: usize = 64;
/// How many bytes of paths a session may create markers for. ZooKeeper closes a session in one transaction that lists them
/// all. If that exceeds `jute.maxbuffer`, 1 MB by default, the servers fail and cannot restart (ZOOKEEPER-4306).
const MAX_PATH_BYTES: usize = 400_000;

pub(super) struct Connection {
    connector: Connector,
    hosts: String,
    /// The server's limits.
    shortest: Duration,
    longest: Duration,
    open: Arc<Mutex<Open>>,
}

/// The sessions that may get further marks.
#[derive(Default)]
struct Open {
    sessions: Vec<Session>,
    /// The latest that have begun, those that were given up among them: where a server starts anew, their marks stay for
    /// as long again.
    known: VecDeque<i64>,
}

/// A marker that is about to be written.
#[derive(Clone, Copy)]
pub(super) struct Marker {
    pub(super) span: Duration,
    pub(super) path_bytes: usize,
    /// The session that it belongs to now.
    pub(super) session: Option<i64>,
}

type Slot = Arc<OnceCell<Arc<Monitored>>>;

struct Session {
    lasts: Duration,
    client: Slot,
    used: Moment,
    /// Of all markers that it was given. Deleted ones still count, so that this is an upper bound whatever responses are lost.
    path_bytes: usize,
}

impl Session {
    /// `None` if it has not begun.
    fn state(&self) -> Option<SessionState> {
        self.client.get().map(|monitored| monitored.client.state())
    }

    fn is_connected(&self) -> bool {
        self.state() == Some(SessionState::SyncConnected)
    }

    /// Whether it gets no more markers. Those it has move to another session when they are renewed.
    fn is_over(&self, now: Moment) -> bool {
        now.since(self.used) > self.lasts * 2
            || self.path_bytes >= MAX_PATH_BYTES
            || self.state().is_some_and(SessionState::is_terminated)
            || self.client.get().is_some_and(|monitored| monitored.is_stale(now))
    }
}

fn lock(open: &Mutex<Open>) -> MutexGuard<'_, Open> {
    // Each use leaves the list consistent, so a panic elsewhere does not damage it.
    open.lock()
}

/// Disconnects the sessions that are over, even while there are no requests.
async fn prune(open: Weak<Mutex<Open>>, interval: Duration) {
    while let Some(open) = open.upgrade() {
        lock(&open).sessions.retain(|session| !session.is_over(Moment::now()));
        drop(open);
        sleep(interval).await;
    }
}

impl Connection {
    /// Asks the server for its limits.
    pub(super) async fn new(connector: Connector, hosts: String) -> Result<Self, StoreError> {
        let open = Arc::default();
        let mut connection = Self { connector, hosts, shortest: USUAL, longest: USUAL, open };
        let first = connection.connect(USUAL, true).await?;
        connection.shortest = first.session_timeout();
        connection.know(&first);
        let first = Monitored::start(first, connection.longest_pause());
        // It is closed at once.
        connection.longest = connection.connect(ENDLESS, false).await?.session_timeout();
        let used = Moment::now();
        let client = Arc::new(OnceCell::new_with(Some(first)));
        connection.open().sessions.push(Session { lasts: connection.shortest, client, used, path_bytes: 0 });
        tokio::spawn(prune(Arc::downgrade(&connection.open), connection.longest_pause()));
        Ok(connection)
    }

    /// By how much a session is longer than its leases. The leader hears of a request to another member half a tick later, and
    /// if that member dies before it has told, knows only of one up to another half before. Together that is a tick, and so is
    /// this where the shortest session has two, as it has by default.
    fn margin(&self) -> Duration {
        self.shortest / 2
    }

    fn longest_pause(&self) -> Duration {
        self.margin() / 2
    }

    pub(super) fn ttl_range(&self) -> TtlRange {
        TtlRange::new(self.margin(), self.longest.saturating_sub(self.margin()))
    }

    /// How long the session for a lease of `span` is: one of a few lengths, each about a quarter more than the one before.
    /// What is left of the leases on a shared key differs each time, and each session has a connection.
    fn length(&self, span: Duration) -> Duration {
        let mut lasts = self.shortest;
        while lasts < span + self.margin() {
            lasts += self.margin().max(lasts / 4);
        }
        // The protocol counts milliseconds.
        let millis = lasts.as_micros().div_ceil(1_000);
        Duration::from_millis(u64::try_from(millis).unwrap_or(u64::MAX)).min(self.longest)
    }

    async fn connect(&self, lasts: Duration, stays: bool) -> Result<Client, StoreError> {
        let mut connector = self
            .connector
            .clone()
            .with_session_timeout(lasts)
            // After this time without an answer it goes on to the next member. It asks for a sign of life twice as often.
            .with_connection_timeout(self.margin().min(USUAL / 2))
            .with_readonly(false)
            .with_fail_eagerly();
        if stays {
            connector = connector.with_detached();
        }
        match timeout(CONNECT, Box::pin(connector.connect(&self.hosts))).await {
            Ok(Ok(client)) => Ok(client),
            Ok(Err(Error::NoHosts | Error::Timeout)) | Err(_) => Err(self.silent()),
            // A server that closes the connection at once may cause an I/O error instead.
            Ok(Err(error)) if is_unknown(&error) => Err(StoreError::refused(format!(
                "{error}; check that this host has not reached `maxClientCnxns`"
            ))),
            Ok(Err(error)) => Err(of(&error)),
        }
    }

    /// Begins a session that lasts as long as its leases need it.
    async fn begin(&self, lasts: Duration) -> Result<Arc<Monitored>, StoreError> {
        let client = self.connect(lasts, true).await?;
        if client.session_timeout() < lasts {
            return Err(StoreError::refused(
                "the ZooKeeper servers have different session limits; set the same `maxSessionTimeout` on \
                 all of them",
            )
            .not_retryable());
        }
        self.know(&client);
        Ok(Monitored::start(client, self.longest_pause()))
    }

    fn know(&self, client: &Client) {
        let mut open = self.open();
        open.known.push_front(client.session_id().0);
        open.known.truncate(KNOWN);
    }

    /// A session without marks, which is closed with its client.
    pub(super) async fn apart(&self) -> Result<Client, StoreError> {
        self.connect(self.shortest, false).await
    }

    pub(super) fn url(&self) -> String {
        let secure = if self.hosts.starts_with(TLS) { "s" } else { "" };
        format!("zookeeper{secure}://{}", self.hosts.replace(TLS, ""))
    }

    /// The driver does not report why connecting failed.
    fn silent(&self) -> StoreError {
        let tls = " that its certificate matches `ca=` and the hostname, that it accepts `cert=`,";
        StoreError::refused(format!(
            "no server of {} responded; check that the ensemble has a leader,{} and that this host has not \
             reached `maxClientCnxns`",
            self.url(),
            if self.hosts.starts_with(TLS) { tls } else { "" },
        ))
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        lock(&self.open)
    }

    /// Whether it is a session of this store.
    pub(super) fn has(&self, session: i64) -> bool {
        self.open().known.contains(&session)
    }

    /// A session with a member. It outlasts `marker` and has room for it, if that is given.
    pub(super) async fn client(&self, marker: Option<Marker>) -> Result<Client, StoreError> {
        for _ in 0..2 {
            let (client, lasts) = self.slot(marker);
            let client = timeout(CONNECT, client.get_or_try_init(|| self.begin(lasts))).await;
            let session = client.map_err(|_| self.silent())??;
            if timeout(CHANGE, connected(&session.client)).await.is_ok() {
                dispatch::check_caller()?;
                if marker.is_some() && session.is_stale(Moment::now()) {
                    continue;
                }
                return Ok(session.client.clone());
            }
            // The driver waits longer each time before it looks for a member again. A new session does not.
            self.open().sessions.retain(|session| session.state().is_none() || session.is_connected());
        }
        Err(self.silent())
    }

    /// A session of the length that `marker` needs, or without one any that works.
    fn slot(&self, marker: Option<Marker>) -> (Slot, Duration) {
        let wanted = marker.map_or(self.shortest, |marker| self.length(marker.span));
        // The transaction has four bytes of length before each path.
        let path_bytes = marker.map_or(0, |marker| marker.path_bytes + 4);
        let mut open = self.open();
        let Open { sessions, known } = &mut *open;
        let used = Moment::now();
        sessions.retain(|session| !session.is_over(used));
        let fits =
            |session: &&mut Session| session.lasts == wanted || marker.is_none() && session.is_connected();
        let order = |session: &&mut Session| (!session.is_connected(), session.lasts);
        if let Some(session) = sessions.iter_mut().filter(fits).min_by_key(order) {
            session.used = used;
            let id = session.client.get().map(|monitored| monitored.client.session_id().0);
            if id.is_none() || id != marker.and_then(|marker| marker.session) {
                session.path_bytes += path_bytes;
            }
            if let Some(id) = id {
                // To the front, so that those that are forgotten are out of use.
                known.retain(|other| *other != id);
                known.push_front(id);
            }
            return (Arc::clone(&session.client), session.lasts);
        }
        let client = Arc::default();
        sessions.push(Session { lasts: wanted, client: Arc::clone(&client), used, path_bytes });
        (client, wanted)
    }

    /// Sends what may be repeated, until a member answers.
    pub(super) async fn read<T, W>(&self, ask: impl Fn(Client) -> W + Send + Sync) -> Result<T, StoreError>
    where
        W: Future<Output = Result<T, Error>> + Send,
    {
        let mut round = 1;
        loop {
            match timeout(ANSWER, ask(self.client(None).await?)).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) if !is_unknown(&error) => return Err(of(&error)),
                Ok(Err(_)) if round < ROUNDS => round += 1,
                Ok(Err(error)) => return Err(StoreError::refused(error)),
                Err(_) => return Err(self.silent()),
            }
        }
    }

    /// Waits for the answer to a change.
    pub(super) async fn answer<T>(&self, change: impl Future<Output = T>) -> Result<T, StoreError> {
        let silent = |_| StoreError::unknown(format!("ZooKeeper did not respond within {ANSWER:?}"));
        timeout(ANSWER, change).await.map_err(silent)
    }
}

/// Waits until the client has a member to talk to.
async fn connected(client: &Client) {
    let mut states = client.state_watcher();
    while client.state() != SessionState::SyncConnected {
        states.changed().await;
    }
}
