//! The reconnecting client of one server. A request that finds no open connection has the keeper open one. The node
//! also tracks the pub/sub subscriptions, which each new connection has to repeat.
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
use super::watchdog::run_watchdog;
use crate::error::StoreError;
use crate::lease::Turn;
use crate::rt::fork::ForkGuard;
use crate::rt::keeper::Keeper;
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec::{self, DEFAULT_PREFIX};
use crate::store::backend::redis::error;
use crate::store::contract::Wake;
use crate::store::dispatch::fail_if_forked;
use crate::store::support::broadcast::Broadcast;
use crate::time::Moment;

/// The backoff after a failed connection attempt. It doubles with each further failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// How often the server's eviction policy is checked, since it can change at run time.
const SETTINGS_CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) trait GrantReleaser: Send + Sync {
    /// Releases, in the background, a lock that was granted to a waiter that has gone.
    fn release_unclaimed(self: Arc<Self>, queue_grant: Turn);
}

pub(crate) struct Node {
    pub(crate) dialer: Arc<Dialer>,
    retention: Duration,
    replicas: u32,
    release_channel: String,
    /// This process's private channel. It carries queue grants for its waiters, and notifications that others are
    /// waiting.
    grant_channel: String,
    process: ForkGuard,
    keeper: OnceLock<Arc<Keeper>>,
    state: Mutex<State>,
    state_changed: Notify,
    next_link_id: AtomicU64,
    is_cluster: AtomicBool,
    pub(crate) eviction: Eviction,
    pub(crate) wakeups: Broadcast,
    /// Releases queue grants whose waiter has gone. It is set by the first `Store::watch` call, so its presence also
    /// means that new connections must subscribe.
    grant_releaser: OnceLock<Weak<dyn GrantReleaser>>,
    /// The server rejected the last `SUBSCRIBE`, usually because the Redis user lacks the permission.
    cannot_subscribe: AtomicBool,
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
            is_cluster: AtomicBool::new(dialer.discovery.is_seed()),
            dialer: Arc::new(dialer),
            retention: config.retention,
            replicas: config.replicas,
            release_channel: channel,
            grant_channel,
            process: ForkGuard::new(),
            keeper: OnceLock::new(),
            state: Mutex::new(State::Idle),
            state_changed: Notify::new(),
            next_link_id: AtomicU64::new(0),
            eviction: Eviction::new(config.allow_eviction),
            wakeups: Broadcast::default(),
            grant_releaser: OnceLock::new(),
            cannot_subscribe: AtomicBool::new(false),
        })
    }

    /// How many replicas must acknowledge a grant before it is returned to the caller.
    pub(crate) fn replicas(&self) -> u32 {
        self.replicas
    }

    /// The retention as the scripts expect it: how long a record is kept after its last use, in milliseconds. It is
    /// negated if the server may evict keys that have a TTL, which tells the scripts not to set one on a record in use.
    pub(crate) fn retention(&self) -> i64 {
        let retention = i64::try_from(self.retention.as_millis()).unwrap_or(i64::MAX);
        if self.eviction.is_volatile.load(Ordering::Relaxed) { -retention } else { retention }
    }

    /// Appends the retention, and the channel on which releases are published.
    pub(crate) fn put_common_args(&self, command: &mut Cmd) {
        command.arg(self.retention()).arg(&self.release_channel);
    }

    /// Whether the server reported being a Redis Cluster node when this node last connected.
    pub(crate) fn is_cluster(&self) -> bool {
        self.is_cluster.load(Ordering::Relaxed)
    }

    /// The host of the open connection, or the configured host if there is no connection.
    pub(crate) fn host(&self) -> String {
        let address = match &*self.state() {
            State::Up(connection) => connection.address.clone(),
            _ => self.dialer.settings.addr().to_string(),
        };
        address.rsplit_once(':').map_or(address.as_str(), |(host, _)| host).to_owned()
    }

    /// Fails in a forked child process, which cannot use the parent's keeper thread or connections.
    pub(crate) fn check_not_forked(&self) -> Result<(), StoreError> {
        fail_if_forked(self.is_forked())
    }

    /// Returns the open connection, connecting first if there is none.
    pub(crate) async fn link(self: &Arc<Self>) -> Result<Arc<Link>, StoreError> {
        self.check_not_forked()?;
        loop {
            let changed = self.state_changed.notified();
            if let Some(connection) = self.try_link()? {
                return Ok(connection);
            }
            changed.await;
        }
    }

    /// Returns the open connection without waiting, or `None` while connecting. Starts a connection attempt if there is
    /// none, but fails with the previous attempt's error during the backoff after it.
    pub(crate) fn try_link(self: &Arc<Self>) -> Result<Option<Arc<Link>>, StoreError> {
        let mut state = self.state();
        let failures = match &*state {
            State::Up(connection) => return Ok(Some(Arc::clone(connection))),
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
        let attempt = tokio::spawn(async move { node.open_link().await });
        let outcome = attempt.await.unwrap_or_else(|error| Err(ConnectError::transient(error.to_string())));
        let connection = outcome.as_ref().ok().cloned();
        *self.state() = match outcome {
            Ok(connection) => State::Up(connection),
            Err(why) => {
                let backoff = INITIAL_BACKOFF.saturating_mul(1 << failures.min(10)).min(MAX_BACKOFF);
                let why = why.context(&format!("cannot connect to the Redis server at {}", self.dialer.name));
                State::Down { why, failures: failures + 1, until: Moment::now() + backoff }
            }
        };
        self.state_changed.notify_waiters();
        if let Some(connection) = connection
            && self.grant_releaser.get().is_some()
        {
            self.listen(&connection).await;
        }
    }

    /// Connects, rejects a server that is unsuitable for locks, and starts the connection's monitoring tasks.
    async fn open_link(self: &Arc<Self>) -> Result<Arc<Link>, ConnectError> {
        let link_id = self.next_link_id.fetch_add(1, Ordering::Relaxed);
        let weak = Arc::downgrade(self);
        let (connection, server) =
            self.dialer.open(link_id, move |push| on_push(&weak, link_id, &push)).await?;
        if self.dialer.discovery.is_seed() && !server.is_cluster() {
            return Err(ConnectError::permanent("the server is not a Redis Cluster node; use `redis:`"));
        }
        // A cluster's seed connection may lead to a replica, because it only reads the slot map and receives
        // notifications. Every other server must be able to hold locks.
        if !(self.dialer.discovery.is_seed() && server.is_replica()) {
            // Finding a replica is not a permanent error, because a failover may promote it.
            let is_permanent = !server.is_replica();
            server
                .rejection_reason()
                .map_or(Ok(()), |why| Err(ConnectError { reason: why, is_permanent }))?;
            self.eviction.accept_policy(&server).map_err(ConnectError::permanent)?;
        }
        self.is_cluster.store(server.is_cluster(), Ordering::Relaxed);
        let connection = Arc::new(connection);
        let weak = Arc::downgrade(self);
        let dialer = Arc::downgrade(&self.dialer);
        tokio::spawn(run_watchdog(Arc::downgrade(&connection), dialer, move |connection| {
            if let Some(node) = weak.upgrade() {
                node.drop_link_and_resubscribe(connection.id);
            }
        }));
        tokio::spawn(poll_settings(Arc::downgrade(self), Arc::downgrade(&connection)));
        Ok(connection)
    }

    /// Handles a request's error. Discards the connection if it broke or its server is now a replica. If the server
    /// merely rejects writes, has the watchdog check for a failover.
    pub(super) fn on_error(&self, connection: &Link, error: &RedisError) {
        if error::needs_reconnect(error) {
            self.drop_link(connection.id);
        } else if error::rejects_writes(error) {
            connection.suspect_failover();
        }
    }

    pub(super) fn drop_link(&self, link_id: u64) {
        let mut state = self.state();
        if matches!(&*state, State::Up(connection) if connection.id == link_id) {
            *state = State::Idle;
        }
    }

    /// Subscribes to the server's notifications, now and after each reconnection. Only the first call has an effect.
    pub(crate) fn subscribe(self: &Arc<Self>, keeper: &Keeper, releaser: Weak<dyn GrantReleaser>) {
        if self.grant_releaser.set(releaser).is_ok() {
            keeper.spawn(resubscribe(Arc::downgrade(self)));
        }
    }

    /// Whether the subscription is active, so that this process receives its queue grants.
    pub(crate) fn is_listening(&self) -> bool {
        matches!(&*self.state(), State::Up(connection) if connection.listening.load(Ordering::Acquire))
    }

    /// The channel on which this process receives queue grants.
    pub(crate) fn grant_channel(&self) -> &str {
        &self.grant_channel
    }

    /// Whether the server rejected the last attempt to subscribe.
    pub(crate) fn cannot_subscribe(&self) -> bool {
        self.cannot_subscribe.load(Ordering::Relaxed)
    }

    async fn listen(self: &Arc<Self>, connection: &Link) {
        if connection.subscribed.swap(true, Ordering::AcqRel) {
            return;
        }
        match connection.subscribe(&[&self.release_channel, &self.grant_channel]).await {
            Ok(()) => self.cannot_subscribe.store(false, Ordering::Relaxed),
            // Reconnects here, because the disconnection may have been reported before this became the node's current
            // connection, in which case it was ignored.
            Err(error) if error.is_io_error() => return self.drop_link_and_resubscribe(connection.id),
            Err(error) => {
                let why = error::connect_error_message(&error);
                self.cannot_subscribe.store(true, Ordering::Relaxed);
                tracing::debug!(
                    store = "redis",
                    why,
                    "cannot subscribe to release notifications; waiters will poll"
                );
            }
        }
        // Notifications that were published before the subscription started are lost, so every waiter is woken to poll
        // once.
        self.wakeups.notify_missed_wakeups();
    }

    /// Discards the connection with this ID and, if the store is watched, reconnects and resubscribes in the
    /// background. A process that is only waiting would otherwise miss all notifications until its next request.
    pub(crate) fn drop_link_and_resubscribe(self: &Arc<Self>, link_id: u64) {
        self.drop_link(link_id);
        if self.grant_releaser.get().is_some()
            && let Ok(keeper) = self.keeper()
        {
            keeper.spawn(resubscribe(Arc::downgrade(self)));
        }
    }

    /// Delivers a wakeup to the watch with this ID. A queue grant that cannot be delivered is released.
    pub(crate) fn notify(&self, watch: u64, wake: Wake) {
        if let Err(Wake::Granted(queue_grant)) = self.wakeups.deliver_inline(watch, wake)
            && let Some(releaser) = self.grant_releaser.get().and_then(Weak::upgrade)
        {
            releaser.release_unclaimed(queue_grant);
        }
    }

    pub(crate) fn keeper(&self) -> io::Result<&Arc<Keeper>> {
        if let Some(keeper) = self.keeper.get() {
            return Ok(keeper);
        }
        let keeper = Keeper::get_or_start()?;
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
            && let State::Up(connection) = std::mem::replace(self.state.get_mut(), State::Idle)
        {
            Link::forget(connection);
        }
    }
}

/// Periodically rechecks the server's settings, until the connection or its store is dropped.
async fn poll_settings(node: Weak<Node>, connection: Weak<Link>) {
    loop {
        tokio::time::sleep(SETTINGS_CHECK_INTERVAL).await;
        let Some((node, connection)) = node.upgrade().zip(connection.upgrade()) else { return };
        if let Ok(server) = ServerInfo::fetch(&connection).await {
            node.eviction.update_policy(&server);
        }
        if node.cannot_subscribe() {
            // The Redis user may have been granted the permission to subscribe since the last attempt.
            connection.subscribed.store(false, Ordering::Release);
            node.listen(&connection).await;
        }
    }
}

/// Reconnects, retrying until it succeeds, and then subscribes. This needs its own task because a process that only
/// waits for notifications sends no request that would trigger a reconnection.
async fn resubscribe(node: Weak<Node>) {
    while let Some(node) = node.upgrade() {
        if let Ok(connection) = node.link().await {
            node.listen(&connection).await;
            return;
        }
        drop(node);
        tokio::time::sleep(MAX_BACKOFF).await;
    }
}

/// Handles a push message from the server. The connection's task calls it, so it must not block.
fn on_push(node: &Weak<Node>, link_id: u64, push: &PushInfo) -> Result<(), ()> {
    let node = node.upgrade().ok_or(())?;
    match (&push.kind, &push.data[..]) {
        (PushKind::Disconnection, _) => node.drop_link_and_resubscribe(link_id),
        (PushKind::Message, [Value::BulkString(channel), Value::BulkString(message)]) => {
            let Ok(message) = std::str::from_utf8(message) else { return Ok(()) };
            if *channel != node.grant_channel.as_bytes() {
                node.wakeups.notify_freed(&Arc::from(message));
            } else if let Some((watch, wake)) = codec::decode_message(message) {
                node.notify(watch, wake);
            }
        }
        _ => {}
    }
    Ok(())
}
