//! The connection of a store. The first request opens it, on the keeper, and so does the first request after
//! it broke.
//!
//! Invariant: a request whose answer was lost is not sent again on the same connection. If there is no connection, a
//! request starts an attempt to connect or joins the one under way; shortly after a failed attempt it is refused at once.

mod eviction;
mod listen;
mod near;
mod open;
mod requests;
mod waiters;

use std::fmt;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use redis::{Cmd, RedisError};
use tokio::sync::Notify;
use uuid::Uuid;

use self::eviction::Eviction;
pub(super) use self::near::Near;
pub(super) use self::waiters::Waiters;
use super::error;
use super::link::Link;
use super::nodes::Nodes;
use super::options::RedisOptions;
use super::place::Place;
use crate::error::StoreError;
use crate::rt::fork::Process;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::adapter::cas::Lines;
use crate::store::support::broadcast::Broadcast;
use crate::time::Moment;

/// The pause after a failed attempt. It doubles with each further failure.
const PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

pub(super) struct Connection {
    place: Place,
    options: RedisOptions,
    /// The nodes of the server's cluster, if there is to be one. Then this connection only asks for them and listens.
    pub(super) nodes: Option<Nodes>,
    channel: String,
    /// The channel of this process alone. It says that one of its waiters has its turn, or that others wait.
    turns: String,
    process: Process,
    keeper: OnceLock<Arc<Keeper>>,
    state: Mutex<State>,
    changed: Notify,
    number: AtomicU64,
    cluster: AtomicBool,
    eviction: Eviction,
    hints: Broadcast,
    pub(super) groups: Lines,
    watched: AtomicBool,
    /// The user has no right to subscribe.
    deaf: AtomicBool,
}

enum State {
    Idle,
    Connecting,
    Up(Arc<Link>),
    Down { why: Arc<str>, failures: u32, until: Moment },
}

impl Connection {
    pub(super) fn new(place: Place, options: RedisOptions) -> Arc<Self> {
        let channel = format!("{}freed:{}", super::DEFAULT_PREFIX, place.settings().redis_settings().db());
        let turns = format!("{}turn:{}", super::DEFAULT_PREFIX, Uuid::new_v4().simple());
        Arc::new(Self {
            nodes: place.is_any().then(Nodes::default),
            place,
            options,
            channel,
            turns,
            process: Process::this(),
            keeper: OnceLock::new(),
            state: Mutex::new(State::Idle),
            changed: Notify::new(),
            number: AtomicU64::new(0),
            cluster: AtomicBool::new(false),
            eviction: Eviction::default(),
            hints: Broadcast::default(),
            groups: Lines::default(),
            watched: AtomicBool::new(false),
            deaf: AtomicBool::new(false),
        })
    }

    pub(super) fn place(&self) -> &Place {
        &self.place
    }

    pub(super) fn options(&self) -> &RedisOptions {
        &self.options
    }

    /// How many replicas must have a grant before it counts.
    pub(super) fn replicas(&self) -> u32 {
        self.options.replicas
    }

    /// How long a record stays after its last use, in milliseconds; with a minus if the server may evict what has a key
    /// ttl.
    pub(super) fn retention(&self) -> i64 {
        let retention = i64::try_from(self.options.retention.as_millis()).unwrap_or(i64::MAX);
        if self.eviction.is_volatile.load(Ordering::Relaxed) { -retention } else { retention }
    }

    /// Appends the retention, and the channel on which releases are published.
    pub(super) fn put_ending(&self, command: &mut Cmd) {
        command.arg(self.retention()).arg(&self.channel);
    }

    /// Whether the server was a node of a cluster at the last connection.
    pub(super) fn is_cluster(&self) -> bool {
        self.nodes.is_some() || self.cluster.load(Ordering::Relaxed)
    }

    /// The host that the open connection leads to.
    pub(super) fn host(&self) -> String {
        let address = match &*self.state() {
            State::Up(link) => link.address.clone(),
            _ => self.place.settings().addr().to_string(),
        };
        address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host).to_owned()
    }

    /// The keys that one script may touch at once: all, or on a node of a cluster each alone, since they may lie in
    /// different slots.
    pub(super) async fn batches<'a>(
        self: &Arc<Self>,
        keys: &'a [Arc<str>],
    ) -> Result<std::slice::Chunks<'a, Arc<str>>, StoreError> {
        Ok(keys.chunks(if self.is_split().await? { 1 } else { keys.len().max(1) }))
    }

    /// Whether keys may lie on several nodes. Connects first if only the server can say it.
    pub(super) async fn is_split(self: &Arc<Self>) -> Result<bool, StoreError> {
        if self.nodes.is_none() {
            self.link().await?;
        }
        Ok(self.is_cluster())
    }

    /// A forked child has neither the threads nor the connections.
    pub(super) fn refuse_forks(&self) -> Result<(), StoreError> {
        if self.is_forked() {
            return Err(StoreError::refused(
                "this process was forked after the store was made; make it again in the child",
            ));
        }
        Ok(())
    }

    /// The open connection, or a new one.
    pub(super) async fn link(self: &Arc<Self>) -> Result<Arc<Link>, StoreError> {
        self.refuse_forks()?;
        loop {
            let changed = self.changed.notified();
            if let Some(link) = self.found()? {
                return Ok(link);
            }
            changed.await;
        }
    }

    /// The open connection; `None` while one is being made.
    pub(super) fn found(self: &Arc<Self>) -> Result<Option<Arc<Link>>, StoreError> {
        let mut state = self.state();
        let failures = match &*state {
            State::Up(link) => return Ok(Some(Arc::clone(link))),
            State::Down { why, until, .. } if Moment::now() < *until => {
                return Err(StoreError::refused(why.to_string()));
            }
            State::Connecting => return Ok(None),
            State::Down { failures, .. } => *failures,
            State::Idle => 0,
        };
        let keeper = self.keeper().map_err(StoreError::refused)?;
        *state = State::Connecting;
        keeper.spawn(Arc::clone(self).establish(failures));
        Ok(None)
    }

    async fn establish(self: Arc<Self>, failures: u32) {
        let connection = Arc::clone(&self);
        // Connecting is a task of its own. A panic in it would otherwise leave the state at `Connecting`, and
        // every later request would wait for ever.
        let attempt = tokio::spawn(async move { connection.shake_hands().await });
        let outcome = attempt.await.unwrap_or_else(|error| Err(error.to_string()));
        let link = outcome.as_ref().ok().cloned();
        *self.state() = match outcome {
            Ok(link) => State::Up(link),
            Err(why) => {
                let pause = PAUSE.saturating_mul(1 << failures.min(10)).min(LONGEST_PAUSE);
                let why =
                    format!("there is no connection to the Redis server at {}: {why}", self.place).into();
                State::Down { why, failures: failures + 1, until: Moment::now() + pause }
            }
        };
        self.changed.notify_waiters();
        if let Some(link) = link
            && self.watched.load(Ordering::Acquire)
        {
            self.listen(&link).await;
        }
    }

    /// Gives up the connection if it broke, or if another server may be the primary by now.
    pub(super) fn look_at(&self, link: &Link, error: &RedisError) {
        if error::is_misplaced(error) {
            self.lose(link.number);
        } else if error::takes_no_writes(error)
            && let State::Up(keepers) = &*self.state()
            && keepers.number == link.number
        {
            keepers.doubt();
        }
    }

    pub(super) fn lose(&self, number: u64) {
        let mut state = self.state();
        if matches!(&*state, State::Up(link) if link.number == number) {
            *state = State::Idle;
        }
    }

    pub(super) fn keeper(&self) -> io::Result<&Arc<Keeper>> {
        if let Some(keeper) = self.keeper.get() {
            return Ok(keeper);
        }
        let keeper = Keeper::get()?;
        Ok(self.keeper.get_or_init(|| keeper))
    }

    fn is_forked(&self) -> bool {
        self.process.is_forked()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.is_forked()
            && let State::Up(link) = std::mem::replace(self.state.get_mut(), State::Idle)
        {
            Link::forget(link);
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("place", &self.place.to_string()).finish_non_exhaustive()
    }
}
