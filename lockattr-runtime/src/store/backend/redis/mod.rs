//! The Redis store: one hash per key on one server. Scripts read and write it, by the server's clock.
//!
//! A record's fields: `lockattr` is the last token that was given out, `owner` the owner of the last grant and
//! `previous` the owner before that. `expires` is when the lease ends; with a minus the key is free, since then or
//! earlier. `ttl` and `granted` belong to the last grant. `window` is the time until which `once_per` forbids another
//! grant, and is missing if no request had `once_per`. `holder` describes the holder, and is missing while a minimum
//! hold keeps a key that nobody holds. All times are microseconds since 1970 by the server's clock.
//!
//! Waiters have places in the field `queue`, which `join.lua` describes. The field `told` names the process that
//! hears of new waiters.
//!
//! Invariants: a verb is one script, and so one atomic step. Every accepted eviction policy spares a key that is
//! held, kept or in an open window: it has no key ttl where that would let the server evict it. Requests go straight into
//! the queue of a connection, whose task lives on the keeper or on the caller's own runtime, unless there are so many that
//! `batch.rs` sends them together.
//!
//! Dependencies point one way: the lock operations (`records`, `watch`, `audit`) use `connection`, whose `topology` uses
//! its `transport`. All of them may use `codec`, `error` and `queries`.

mod audit;
pub(crate) mod codec;
mod connection;
mod error;
mod options;
mod queries;
pub(crate) mod records;
mod url;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use redis::Client;

use self::codec::DEFAULT_PREFIX;
use self::connection::Connection;
pub use self::options::RedisOptions;
use self::records::{locks, scan};
pub(crate) use self::url::is_ours;
use crate::error::{LockError, StoreError};
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Record, Released, Renewed, Reopened, Waiting,
};
use crate::store::adapter::cas;
use crate::store::contract::{Audit, Feature, Store, Watch};
use crate::store::rules::ops::Reopen;

/// Keeps leases in Redis 6 or later, or Valkey, for all processes that reach the same server.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{Locker, store::RedisStore};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let store = RedisStore::connect("redis://127.0.0.1:6379/0").await?;
/// let locker = Locker::new(store);
/// # Ok(())
/// # }
/// ```
///
/// Leases end by the server's clock. One connection serves the whole process. The first request opens it, on a
/// background thread, and it is opened again when it breaks or when the server has answered nothing for ten seconds.
/// While there is no connection, requests fail at once with the reason, and the locker tries again for as long as the
/// caller may wait. Clones share the connection. A tokio runtime of several threads, with I/O enabled as by
/// `enable_all`, serves one more for the requests of its own tasks, which saves them the way through the other thread.
///
/// **What the server must be**: one primary. The store refuses a replica, and a server that may evict held locks
/// (`maxmemory-policy allkeys-*` with a memory limit, or an unknown policy); `noeviction` and `volatile-*` are safe. It
/// notices a change to an unsafe policy within a minute, and then refuses new locks. When memory is full,
/// renewals and releases still work, and new locks are refused. A server without an append-only file forgets its locks
/// when it restarts, and a server with replicas may forget some at a fail-over unless [`RedisOptions::replicas`] is their
/// number: [`Store::audit`](crate::store::Store::audit) reports both.
///
/// **A Redis Cluster**, by a `redis+cluster:` URL: the store asks the node that has the key, and follows keys and primaries
/// that move. Several keys are taken one by one. With a `redis:` URL it uses only the node that this names, and requests for
/// keys of other nodes fail; [`Locker::prefix`](crate::Locker::prefix) with a hash tag, such as `{locks}:`, keeps all keys
/// in one slot.
///
/// **What the user needs**, as `ACL SETUSER` takes it, with the locker's prefix for the keys: `~lockattr:*
/// resetchannels &lockattr:* +ping +hello +select +info +eval +evalsha +time +hmget +hgetall +hset +hdel +persist
/// +pexpire +scan +publish +subscribe +pubsub|numsub`. Redis 6.0 has no rights to channels: there, leave out
/// `resetchannels &lockattr:*`. Without the channel and its two commands the server cannot notify waiters, and they
/// poll. Without `+info` the store cannot see whether the server evicts held locks. [`RedisOptions::replicas`] needs
/// `+wait`, and a cluster `+cluster|slots +asking`.
///
/// **Waiters** get a key in the order in which their processes asked for it: a release hands the key to the next
/// waiter and notifies it. A waiter has no place in that queue if it wants several keys at once, uses `once_per`, or
/// may not use the channel. While such a waiter is there, the key is free after each release, and the first request
/// takes it. There is no queue on a Redis Cluster, or with [`RedisOptions::replicas`].
///
/// A lock is a hash of some 300 bytes under its key, prefix included. The server removes it when nobody has used it for
/// seven days, or for as long as [`RedisOptions::retention`] says. With `maxmemory-policy volatile-*` it would evict held
/// locks that have such a time, so there the records of crashed holders stay, and those of keys with `once_per` or a minimum
/// hold. So do those that processes of the first version have left. [`Store::collect`](crate::store::Store::collect) removes them,
/// and any others of that age, if it is asked for less than seven days: it reads the names of all keys in the database; if the
/// user may not touch all of them, it removes only records under the default prefix `lockattr:`. Lockers ask for that only if
/// [`Locker::retention`](crate::Locker::retention) is shorter.
#[derive(Clone, Debug)]
pub struct RedisStore(Arc<Connection>);

impl RedisStore {
    /// Connects to the server that `url` names and checks it, with the default [`RedisOptions`].
    ///
    /// * `redis://user:password@host:6379/0`: only the host is required; the number is the database.
    /// * `rediss://…`: the same over TLS, with the feature `redis-tls`. The system's certificates decide which
    ///   servers are trusted. The first TLS connection installs ring as rustls's default `CryptoProvider` if there is
    ///   none. Use the feature `redis-tls-no-provider` to avoid that.
    /// * `redis+unix:///run/redis.sock?db=0&user=name&pass=password`: a socket on this machine.
    /// * `redis+sentinel://user:password@host1:26379,host2:26379/mymaster/0`: the primary that these Sentinels watch by the
    ///   name `mymaster`. `sentinel_username=` and `sentinel_password=` after a `?` are for the Sentinels, the others for the
    ///   primary. `rediss+sentinel:` uses TLS for both, so the names of the servers that the Sentinels give out have to
    ///   stand in the certificates.
    /// * `redis+cluster://user:password@host1:6379,host2:6379`: all nodes of the Redis Cluster that these belong to.
    ///   `rediss+cluster:` uses TLS.
    /// * `valkey` instead of `redis` means the same. After a `?`, `allow_eviction=true`, `replicas=1` and `retention=24` are
    ///   the [`RedisOptions`] of these names; the retention is in hours.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong. [`LockError::Store`] if the server cannot be reached or used:
    /// nothing listens, the password is wrong, a right is missing, the database does not exist, only one side uses
    /// TLS, or the server is a replica or one that evicts held locks. Neither error shows a password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        RedisOptions::new().connect(url).await
    }

    /// Opens a store on the server of `client`, with the default [`RedisOptions`]. It sends nothing yet, so a problem
    /// with the server shows with the first request.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        RedisOptions::new().open(client)
    }
}

impl Store for RedisStore {
    fn name(&self) -> &'static str {
        "redis"
    }

    fn location(&self) -> Option<String> {
        Some(self.0.endpoint.location())
    }

    fn default_prefix(&self) -> &'static str {
        DEFAULT_PREFIX
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::AtomicMany => !self.0.is_sharded(),
            Feature::Queue => locks::has_queue(&self.0),
            Feature::Watch => !self.0.node.is_deaf(),
            _ => feature.is_of_records(),
        }
    }

    fn offsets_windows(&self) -> bool {
        true
    }

    fn acquire(&self, lease: &Lease) -> impl Future<Output = Result<Acquired, StoreError>> + Send {
        locks::acquire(&self.0, lease)
    }

    fn join(
        &self,
        lease: &Lease,
        waiting: Waiting,
    ) -> impl Future<Output = Result<Acquired, StoreError>> + Send {
        locks::join(&self.0, lease, waiting)
    }

    fn renew(&self, lease: &Lease) -> impl Future<Output = Result<Renewed, StoreError>> + Send {
        locks::renew(&self.0, lease)
    }

    fn release(
        &self,
        lease: &Lease,
        keep: Option<Duration>,
    ) -> impl Future<Output = Result<Released, StoreError>> + Send {
        locks::release(&self.0, lease, keep)
    }

    fn acquire_many(
        &self,
        leases: &[Lease],
    ) -> impl Future<Output = Result<AcquiredMany, StoreError>> + Send {
        self.0.multi_key(move || locks::acquire_many(self, &self.0, leases))
    }

    fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> impl Future<Output = Result<Vec<Released>, StoreError>> + Send {
        self.0.multi_key(move || locks::release_many(self, &self.0, leases, keep))
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        Ok(records::look(&self.0, &[Arc::from(key)]).await?.pop())
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        self.0.multi_key(move || scan::list(&self.0, prefix, after, limit)).await
    }

    fn force_release(
        &self,
        key: &str,
        token: FencingToken,
    ) -> impl Future<Output = Result<Forced, StoreError>> + Send {
        locks::force_release(&self.0, key, token)
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        cas::step(&self.0, key, Reopen(token)).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        self.0.multi_key(move || scan::remove_old(&self.0, retention, limit)).await
    }

    fn watch(&self) -> Option<Watch> {
        watch::watch(&self.0)
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        audit::audit(&self.0).await
    }
}
