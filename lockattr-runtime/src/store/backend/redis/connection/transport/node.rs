//! The connection to one server. The first request opens it, on the keeper, and so does the first request after
//! it broke. It also keeps the subscriptions, which a new connection has to repeat.
//!
//! Invariant: a request whose answer was lost is not sent again on the same connection. If there is no connection, a
//! request starts an attempt to connect or joins the one under way; shortly after a failed attempt it is refused at once.
//!
//! The driver's `ConnectionManager` is not used: it swaps connections invisibly, whereas `WAIT` must use the connection
//! that wrote, and it may reconnect on the caller's runtime, which can be blocked.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use redis::{Cmd, PushInfo, PushKind, RedisError, Value};
use tokio::sync::Notify;
use uuid::Uuid;

use super::config::Config;
use super::connect_error::ConnectError;
use super::dial::Dialer;
use super::eviction::Eviction;
use super::info::ServerInfo;
use super::link::Link;
use super::watchdog::watch_over;
use crate::error::StoreError;
use crate::lease::Turn;
use crate::rt::fork::Process;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec::{self, DEFAULT_PREFIX};
use crate::store::backend::redis::error;
use crate::store::contract::Wake;
use crate::store::dispatch::check_fork;
use crate::store::support::broadcast::Broadcast;
use crate::time::Moment;

/// The pause after a failed attempt. It doubles with each further failure.
const PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How often to look whether the server may evict records now: its settings can change while it runs.
const LOOK: Duration = Duration::from_secs(60);

pub(crate) trait Watcher: Send + Sync {
    /// Releases, in the background, a lock that was granted to a waiter that has gone.
    fn give_back(self: Arc<Self>, turn: Turn);
}

pub(crate) struct Node {
    pub(crate) dialer: Arc<Dialer>,
    retention: Duration,
    replicas: u32,
    channel: String,
    /// The channel of this process alone. It says that one of its waiters has its turn, or that others wait.
    turns: String,
    process: Process,
    keeper: OnceLock<Arc<Keeper>>,
    state: Mutex<State>,
    changed: Notify,
    number: AtomicU64,
    cluster: AtomicBool,
    pub(crate) eviction: Eviction,
    pub(crate) hints: Broadcast,
    /// Set once the store is watched.
    watcher: OnceLock<Weak<dyn Watcher>>,
    /// The user has no right to subscribe.
    deaf: AtomicBool,
}

enum State {
    Idle,
    Connecting,
    Up(Arc<Link>),
    Down { why: ConnectError, failures: u32, until: Moment },
}

impl Node {
    pub(crate) fn new(dialer: Dialer, config: &Config) -> Arc<Self> {
        let channel = format!("{DEFAULT_PREFIX}freed:{}", dialer.settings.redis_settings().db());
        let turns = format!("{DEFAULT_PREFIX}turn:{}", Uuid::new_v4().simple());
        Arc::new(Self {
            cluster: AtomicBool::new(dialer.discovery.is_seed()),
            dialer: Arc::new(dialer),
            retention: config.retention,
            replicas: config.replicas,
            channel,
            turns,
            process: Process::this(),
            keeper: OnceLock::new(),
            state: Mutex::new(State::Idle),
            changed: Notify::new(),
            number: AtomicU64::new(0),
            eviction: Eviction::new(config.allow_eviction),
            hints: Broadcast::default(),
            watcher: OnceLock::new(),
            deaf: AtomicBool::new(false),
        })
    }

    /// How many replicas must have a grant before it counts.
    pub(crate) fn replicas(&self) -> u32 {
        self.replicas
    }

    /// How long a record stays after its last use, in milliseconds; with a minus if the server may evict what has a key
    /// ttl.
    pub(crate) fn retention(&self) -> i64 {
        let retention = i64::try_from(self.retention.as_millis()).unwrap_or(i64::MAX);
        if self.eviction.is_volatile.load(Ordering::Relaxed) { -retention } else { retention }
    }

    /// Appends the retention, and the channel on which releases are published.
    pub(crate) fn put_ending(&self, command: &mut Cmd) {
        command.arg(self.retention()).arg(&self.channel);
    }

    /// Whether the server was a node of a cluster at the last connection.
    pub(crate) fn is_cluster(&self) -> bool {
        self.cluster.load(Ordering::Relaxed)
    }

    /// The host that the open connection leads to.
    pub(crate) fn host(&self) -> String {
        let address = match &*self.state() {
            State::Up(link) => link.address.clone(),
            _ => self.dialer.settings.addr().to_string(),
        };
        address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host).to_owned()
    }

    /// A forked child has neither the threads nor the connections.
    pub(crate) fn refuse_forks(&self) -> Result<(), StoreError> {
        check_fork(self.is_forked())
    }

    /// The open connection, or a new one.
    pub(crate) async fn link(self: &Arc<Self>) -> Result<Arc<Link>, StoreError> {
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
    pub(crate) fn found(self: &Arc<Self>) -> Result<Option<Arc<Link>>, StoreError> {
        let mut state = self.state();
        let failures = match &*state {
            State::Up(link) => return Ok(Some(Arc::clone(link))),
            State::Down { why, until, .. } if Moment::now() < *until => {
                return Err(why.to_store_error());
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
        let node = Arc::clone(&self);
        // Connecting is a task of its own. A panic in it would otherwise leave the state at `Connecting`, and
        // every later request would wait for ever.
        let attempt = tokio::spawn(async move { node.shake_hands().await });
        let outcome = attempt.await.unwrap_or_else(|error| Err(ConnectError::transient(error.to_string())));
        let link = outcome.as_ref().ok().cloned();
        *self.state() = match outcome {
            Ok(link) => State::Up(link),
            Err(why) => {
                let pause = PAUSE.saturating_mul(1 << failures.min(10)).min(LONGEST_PAUSE);
                let why = why.context(&format!("cannot connect to the Redis server at {}", self.dialer.name));
                State::Down { why, failures: failures + 1, until: Moment::now() + pause }
            }
        };
        self.changed.notify_waiters();
        if let Some(link) = link
            && self.watcher.get().is_some()
        {
            self.listen(&link).await;
        }
    }

    /// Opens the connection.
    async fn shake_hands(self: &Arc<Self>) -> Result<Arc<Link>, ConnectError> {
        let number = self.number.fetch_add(1, Ordering::Relaxed);
        let weak = Arc::downgrade(self);
        let (link, server) = self.dialer.open(number, move |push| received(&weak, number, &push)).await?;
        if self.dialer.discovery.is_seed() && !server.is_cluster() {
            return Err(ConnectError::permanent("the server is not a Redis Cluster node; use `redis:`"));
        }
        // A replica knows the nodes of its cluster as well as a primary.
        if !(self.dialer.discovery.is_seed() && server.is_replica()) {
            // A failover may promote a replica.
            let is_permanent = !server.is_replica();
            server.refusal().map_or(Ok(()), |why| Err(ConnectError { why, is_permanent }))?;
            self.eviction.accept_policy(&server).map_err(ConnectError::permanent)?;
        }
        self.cluster.store(server.is_cluster(), Ordering::Relaxed);
        let link = Arc::new(link);
        let weak = Arc::downgrade(self);
        let dialer = Arc::downgrade(&self.dialer);
        tokio::spawn(watch_over(Arc::downgrade(&link), dialer, move |link| {
            if let Some(node) = weak.upgrade() {
                node.lose_and_listen_again(link.number);
            }
        }));
        tokio::spawn(look_again(Arc::downgrade(self), Arc::downgrade(&link)));
        Ok(link)
    }

    /// Gives up the connection if it broke, or if another server may be the primary by now.
    pub(super) fn look_at(&self, link: &Link, error: &RedisError) {
        if error::is_misplaced(error) {
            self.lose(link.number);
        } else if error::takes_no_writes(error) {
            link.doubt();
        }
    }

    pub(super) fn lose(&self, number: u64) {
        let mut state = self.state();
        if matches!(&*state, State::Up(link) if link.number == number) {
            *state = State::Idle;
        }
    }

    /// Subscribes to the server's notifications, now and after each reconnection. Only the first call has an effect.
    pub(crate) fn subscribe(self: &Arc<Self>, keeper: &Keeper, watcher: Weak<dyn Watcher>) {
        if self.watcher.set(watcher).is_ok() {
            keeper.spawn(listen_again(Arc::downgrade(self)));
        }
    }

    /// Whether this process hears of its turns.
    pub(crate) fn is_listening(&self) -> bool {
        matches!(&*self.state(), State::Up(link) if link.listening.load(Ordering::Acquire))
    }

    /// The channel on which the keeper hears of turns.
    pub(crate) fn turns(&self) -> &str {
        &self.turns
    }

    /// Whether the server has refused the subscription, as far as it was tried.
    pub(crate) fn is_deaf(&self) -> bool {
        self.deaf.load(Ordering::Relaxed)
    }

    async fn listen(self: &Arc<Self>, link: &Link) {
        if link.subscribed.swap(true, Ordering::AcqRel) {
            return;
        }
        match link.subscribe(&[&self.channel, &self.turns]).await {
            Ok(()) => self.deaf.store(false, Ordering::Relaxed),
            // The connection may have broken before it became the current one.
            Err(error) if error.is_io_error() => return self.lose_and_listen_again(link.number),
            Err(error) => {
                let why = error::of_connecting(&error);
                self.deaf.store(true, Ordering::Relaxed);
                tracing::debug!(
                    store = "redis",
                    why,
                    "cannot subscribe to release notifications; waiters will poll"
                );
            }
        }
        // Notifications may have been sent before this, so every waiter polls once.
        self.hints.miss();
    }

    /// A process that only listens would not notice that the connection broke, and would miss everything until its
    /// next request.
    pub(crate) fn lose_and_listen_again(self: &Arc<Self>, number: u64) {
        self.lose(number);
        if self.watcher.get().is_some()
            && let Ok(keeper) = self.keeper()
        {
            keeper.spawn(listen_again(Arc::downgrade(self)));
        }
    }

    /// Passes on what the server says to the watch with this number.
    pub(crate) fn tell(&self, watch: u64, wake: Wake) {
        if let Err(Wake::Granted(turn)) = self.hints.tell_at_once(watch, wake)
            && let Some(watcher) = self.watcher.get().and_then(Weak::upgrade)
        {
            watcher.give_back(turn);
        }
    }

    pub(crate) fn keeper(&self) -> io::Result<&Arc<Keeper>> {
        if let Some(keeper) = self.keeper.get() {
            return Ok(keeper);
        }
        let keeper = Keeper::get()?;
        Ok(self.keeper.get_or_init(|| keeper))
    }

    pub(crate) fn is_forked(&self) -> bool {
        self.process.is_forked()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.is_forked()
            && let State::Up(link) = std::mem::replace(self.state.get_mut(), State::Idle)
        {
            Link::forget(link);
        }
    }
}

/// Keeps up with the server's settings for as long as there are the connection and its store.
async fn look_again(node: Weak<Node>, link: Weak<Link>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some((node, link)) = node.upgrade().zip(link.upgrade()) else { return };
        if let Ok(server) = ServerInfo::of(&link).await {
            node.eviction.update_policy(&server);
        }
        if node.is_deaf() {
            // The user may have got the right by now.
            link.subscribed.store(false, Ordering::Release);
            node.listen(&link).await;
        }
    }
}

/// Connects again and again until it succeeds: a process that only listens sends no request that would do it.
async fn listen_again(node: Weak<Node>) {
    while let Some(node) = node.upgrade() {
        if let Ok(link) = node.link().await {
            node.listen(&link).await;
            return;
        }
        drop(node);
        tokio::time::sleep(LONGEST_PAUSE).await;
    }
}

/// Passes on what the server sends. The connection's task calls it, so it must not block.
fn received(node: &Weak<Node>, number: u64, push: &PushInfo) -> Result<(), ()> {
    let node = node.upgrade().ok_or(())?;
    match (&push.kind, &push.data[..]) {
        (PushKind::Disconnection, _) => node.lose_and_listen_again(number),
        (PushKind::Message, [Value::BulkString(channel), Value::BulkString(message)]) => {
            let Ok(message) = std::str::from_utf8(message) else { return Ok(()) };
            if *channel != node.turns.as_bytes() {
                node.hints.send(&Arc::from(message));
            } else if let Some((watch, wake)) = codec::told(message) {
                node.tell(watch, wake);
            }
        }
        _ => {}
    }
    Ok(())
}
