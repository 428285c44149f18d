//! The ZooKeeper store: a record for each key, and a liveness marker that ZooKeeper deletes when its session expires.
//!
//! Invariant: a read never grants a lock; only a write does, which ZooKeeper rejects if the key has changed since the
//! read. So a lagging member or a deposed leader cannot grant one.

mod audit;
mod codec;
mod connection;
mod error;
mod options;
mod records;
mod url;
mod watch;

use std::fmt;
use std::sync::Arc;

pub use self::options::ZooKeeperOptions;
use self::records::{Revision, Write, ZooKeeperCells, to_cell};
use crate::error::{LockError, StoreError};
use crate::store::adapter::cells::{Cell, CellStore, Cells, Change};
use crate::store::contract::{Audit, TtlRange, Usage, Watch};
use crate::store::dispatch::Dispatcher;
use crate::store::support::listener::Listener;

/// A store backed by ZooKeeper 3.6 or later.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{Locker, store::ZooKeeperStore};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let store = ZooKeeperStore::connect("zookeeper://a.internal,b.internal,c.internal").await?;
/// let locker = Locker::new(store);
/// # Ok(())
/// # }
/// ```
///
/// Grants are persisted by a majority, so locks survive a failover. Connections run on a background thread,
/// and waiters are notified when a lock is released or its holder crashes.
///
/// **All servers need the same `minSessionTimeout` and `maxSessionTimeout`**, with a minimum of at least two
/// ticks. Otherwise a lease can expire early after the client changes servers.
///
/// See the [guide](https://docs.rs/lockattr/latest/lockattr/guide/stores/zookeeper/index.html) for
/// permissions, TLS, expiry and limits.
pub type ZooKeeperStore = CellStore<ZooKeeper>;

impl ZooKeeperStore {
    /// Connects to `url` with the default [`ZooKeeperOptions`], and checks permissions.
    ///
    /// The format is `zookeeper://user:password@host1:2181,host2:2181/root`, where only the hosts are
    /// required. Credentials use `digest` authentication.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL is invalid, and [`LockError::Store`] if no server is
    /// reachable, authentication fails or a permission is missing. Errors never contain the password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        ZooKeeperOptions::new().connect(url).await
    }
}

/// The compare-and-swap backend of [`ZooKeeperStore`], which applications use instead.
pub struct ZooKeeper {
    records: Arc<ZooKeeperCells>,
    listener: Listener,
    dispatcher: Dispatcher,
}

impl fmt::Debug for ZooKeeper {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ZooKeeper").field("root", &self.records.codec.root()).finish_non_exhaustive()
    }
}

impl Cells for ZooKeeper {
    type Version = Revision;

    fn name(&self) -> &'static str {
        "zookeeper"
    }

    fn location(&self) -> Option<String> {
        Some(self.records.connection.url() + self.records.codec.root())
    }

    fn ttl_range(&self) -> TtlRange {
        self.records.connection.ttl_range()
    }

    async fn read(&self, key: &str) -> Result<Cell<Revision>, StoreError> {
        let (records, key) = (Arc::clone(&self.records), key.to_owned());
        let read = async move { records.read(&key).await.map(|(bytes, revision)| to_cell(bytes, revision)) };
        self.dispatcher.send_request_in_slot(read).await
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Revision,
        change: Change<'_>,
    ) -> Result<Option<Revision>, StoreError> {
        let (records, key, seen) = (Arc::clone(&self.records), key.to_owned(), *seen);
        let write = Write {
            bytes: change.bytes().to_vec(),
            marker_ttl: change.mark(),
            wakes_waiters: change.frees(),
        };
        self.dispatcher.send_request_in_slot(async move { records.replace(&key, seen, &write).await }).await
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Revision>)>, StoreError> {
        let (records, prefix, after) =
            (Arc::clone(&self.records), prefix.to_owned(), after.map(str::to_owned));
        self.dispatcher
            .send_request_in_slot(async move { records.scan(&prefix, after.as_deref(), limit).await })
            .await
    }

    fn watch(&self) -> Option<Watch> {
        if self.dispatcher.is_forked() {
            return None;
        }
        let records = Arc::clone(&self.records);
        self.listener.watch(move |wakeups| watch::send_wakeups_until_error(Arc::clone(&records), wakeups))
    }

    async fn estimate_usage(&self) -> Result<Option<Usage>, StoreError> {
        let records = Arc::clone(&self.records);
        let count = self.dispatcher.send_request_in_slot(async move { records.count().await }).await?;
        Ok(Some(Usage::from_count(count, 1000)))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let records = Arc::clone(&self.records);
        self.dispatcher.send_request_in_slot(async move { audit::audit(&records.connection).await }).await
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        if self.dispatcher.is_forked() {
            // After a fork, leak the sessions instead of dropping them. The driver's tasks run only in the parent
            // process, so their queues may stay locked forever in the child.
            std::mem::forget(Arc::clone(&self.records));
        }
    }
}
