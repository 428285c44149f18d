//! The connection to one server. The first request opens it, on the keeper, and so does the first request after it
//! broke. It also tracks the subscriptions, which a new connection has to repeat.
//!
//! Invariant: a request whose response was lost is not resent on the same connection. Without a connection, a request
//! starts a connection attempt or joins the current one; shortly after a failed attempt it is rejected at once.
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
use crate::rt::fork::ForkGuard;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec::{self, DEFAULT_PREFIX};
use crate::store::backend::redis::error;
use crate::store::contract::Wake;
use crate::store::dispatch::check_fork;
use crate::store::support::broadcast::Broadcast;
use crate::time::Moment;

/// The backoff after a failed connection attempt. It doubles with each further failure.
const PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// How often the server's eviction policy is checked, since it can change at run time.
const LOOK: Duration = Duration::from_secs(60);

pub(crate) trait Watcher: Send + Sync {
    /// Releases, in the background, a lock that was granted to a waiter that has gone.
    fn give_back(self: Arc<Self>, queue_grant: Turn);
}

pub(crate) struct Node {
    pub(crate) dialer: Arc<Dialer>,
    retention: Duration,
    replicas: u32,
    channel: String,
    /// This process's private channel. It carries queue grants for its waiters, and notifications that others are
    /// waiting.
    turns: String,
    process: ForkGuard,
    keeper: OnceLock<Arc<Keeper>>,
    state: Mutex<State>,
    changed: Notify,
    number: AtomicU64,
    cluster: AtomicBool,
    pub(crate) eviction: Eviction,
    pub(crate) hints: Broadcast,
    /// Set once the store is watched.
    watcher: OnceLock<Weak<dyn Watcher>>,
    /// The user lacks permission to subscribe.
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
        let grant_channel = format!("{DEFAULT_PREFIX}turn:{}", Uuid::new_v4().simple());
        Arc::new(Self {
            cluster: AtomicBool::new(dialer.discovery.is_seed()),
            dialer: Arc::new(dialer),
            retention: config.retention,
            replicas: config.replicas,
            channel,
            turns: grant_channel,
            process: ForkGuard::new(),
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

    /// How long a record is kept after its last use, in milliseconds. Negative if the server may evict keys that have a
    /// TTL.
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

    /// The open connection; `None` while connecting. Starts a connection attempt if one is due.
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
        // Connects in a separate task. A panic would otherwise leave the state at `Connecting`, and every later request
        // would wait forever.
        let attempt = tokio::spawn(async move { node.shake_hands().await });
        let outcome = attempt.await.unwrap_or_else(|error| Err(ConnectError::transient(error.to_string())));
        let link = outcome.as_ref().ok().cloned();
        *self.state() = match outcome {
            Ok(link) => State::Up(link),
            Err(why) => {
                let backoff = PAUSE.saturating_mul(1 << failures.min(10)).min(LONGEST_PAUSE);
                let why = why.context(&format!("cannot connect to the Redis server at {}", self.dialer.name));
                State::Down { why, failures: failures + 1, until: Moment::now() + backoff }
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
        let link_id = self.number.fetch_add(1, Ordering::Relaxed);
        let weak = Arc::downgrade(self);
        let (link, server) = self.dialer.open(link_id, move |push| received(&weak, link_id, &push)).await?;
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

    /// Drops the connection if it broke, or if another server may be the primary by now.
    pub(super) fn look_at(&self, link: &Link, error: &RedisError) {
        if error::is_misplaced(error) {
            self.lose(link.number);
        } else if error::takes_no_writes(error) {
            link.doubt();
        }
    }

    pub(super) fn lose(&self, link_id: u64) {
        let mut state = self.state();
        if matches!(&*state, State::Up(link) if link.number == link_id) {
            *state = State::Idle;
        }
    }

    /// Subscribes to the server's notifications, now and after each reconnection. Only the first call has an effect.
    pub(crate) fn subscribe(self: &Arc<Self>, keeper: &Keeper, releaser: Weak<dyn Watcher>) {
        if self.watcher.set(releaser).is_ok() {
            keeper.spawn(listen_again(Arc::downgrade(self)));
        }
    }

    /// Whether the subscription is active, so that this process receives its queue grants.
    pub(crate) fn is_listening(&self) -> bool {
        matches!(&*self.state(), State::Up(link) if link.listening.load(Ordering::Acquire))
    }

    /// The channel on which this process receives queue grants.
    pub(crate) fn turns(&self) -> &str {
        &self.turns
    }

    /// Whether the server rejected the last attempt to subscribe.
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
        self.hints.notify_lagged();
    }

    /// Drops link `number` and resubscribes. A process that only listens would otherwise miss all notifications until
    /// its next request.
    pub(crate) fn lose_and_listen_again(self: &Arc<Self>, link_id: u64) {
        self.lose(link_id);
        if self.watcher.get().is_some()
            && let Ok(keeper) = self.keeper()
        {
            keeper.spawn(listen_again(Arc::downgrade(self)));
        }
    }

    /// Delivers a wakeup to the watch with this ID. A queue grant that cannot be delivered is released.
    pub(crate) fn tell(&self, watch: u64, wake: Wake) {
        if let Err(Wake::Granted(queue_grant)) = self.hints.deliver_inline(watch, wake)
            && let Some(releaser) = self.watcher.get().and_then(Weak::upgrade)
        {
            releaser.give_back(queue_grant);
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

/// Periodically rechecks the server's settings, until the connection or its store is dropped.
async fn look_again(node: Weak<Node>, link: Weak<Link>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let Some((node, link)) = node.upgrade().zip(link.upgrade()) else { return };
        if let Ok(server) = ServerInfo::of(&link).await {
            node.eviction.update_policy(&server);
        }
        if node.is_deaf() {
            // The user may have been granted the permission by now.
            link.subscribed.store(false, Ordering::Release);
            node.listen(&link).await;
        }
    }
}

/// Reconnects until it succeeds, and subscribes. A process that only listens sends no request that would reconnect.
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

/// Handles a push message from the server. The connection's task calls it, so it must not block.
fn received(node: &Weak<Node>, link_id: u64, push: &PushInfo) -> Result<(), ()> {
    let node = node.upgrade().ok_or(())?;
    match (&push.kind, &push.data[..]) {
        (PushKind::Disconnection, _) => node.lose_and_listen_again(link_id),
        (PushKind::Message, [Value::BulkString(channel), Value::BulkString(message)]) => {
            let Ok(message) = std::str::from_utf8(message) else { return Ok(()) };
            if *channel != node.turns.as_bytes() {
                node.hints.notify_freed(&Arc::from(message));
            } else if let Some((watch, wake)) = codec::told(message) {
                node.tell(watch, wake);
            }
        }
        _ => {}
    }
    Ok(())
}
