//! The ZooKeeper store: each key's record, and beside it a mark that ZooKeeper removes when a session has ended.
//!
//! Invariant: nothing is granted by what was read, but only by a change that ZooKeeper refuses if the key has been written
//! since. So a member that lags behind, or a leader that has been replaced, gives no lock away.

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
use self::records::{Records, Revision, Write, cell};
use crate::error::{LockError, StoreError};
use crate::rt::fork::Process;
use crate::store::adapter::cells::{Cell, CellStore, Cells, Change};
use crate::store::contract::{Audit, TtlRange, Watch};
use crate::store::support::listener::Listener;
use crate::store::support::task::queues::Queues;

/// Keeps leases in ZooKeeper 3.6 or later.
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
/// A majority of the members has written each grant to disk before it is answered, so a fail-over forgets none. ZooKeeper
/// has no clock for its users. A lease ends when the session of its holder has ended, when the holder's process removes
/// its mark, or when a waiting process has seen the record unchanged for its whole time.
///
/// Sessions have a shortest and a longest time, by default two and twenty of the server's ticks of two seconds. So the
/// shortest `expires` is two seconds, and a longer one than 38 seconds is cut to that.
///
/// **All members need the same limits**, `minSessionTimeout` and `maxSessionTimeout`, and the first should be two ticks or
/// more. Otherwise a lease may end early after a change of member.
///
/// Leases of about the same length share a session. So a store has at most twelve with the usual limits, the one that
/// listens for its waiters included, and keeps none of them once their leases are over. Each is a connection, and a server
/// takes 60 from one address unless its `maxClientCnxns` says otherwise. A session is replaced after 400 kB of marker paths,
/// and when the leader has not answered its heartbeats for half a tick.
///
/// Its connections live on a background thread, so that no lease is lost while the application's runtime is blocked.
/// Waiters are notified, when a lock is released as well as when its holder has crashed.
///
/// **The nodes** are below `/lockattr`, unless [`ZooKeeperOptions::root`] says otherwise. They are made if they are missing.
/// Those that a user makes belong to that user alone, so all processes that share locks need the same user.
pub type ZooKeeperStore = CellStore<ZooKeeper>;

impl ZooKeeperStore {
    /// Connects to the servers that `url` names, and checks that they can be used, with the default [`ZooKeeperOptions`].
    ///
    /// The form is `zookeeper://user:password@host1:2181,host2:2181/root`. Only the hosts are needed. The user is known by
    /// ZooKeeper's scheme `digest`.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong. [`LockError::Store`] if no server can be reached or used: nothing listens,
    /// or a right is missing. Neither error shows a password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        ZooKeeperOptions::new().connect(url).await
    }
}

/// The bytes of a [`ZooKeeperStore`].
pub struct ZooKeeper {
    records: Arc<Records>,
    listener: Listener,
    process: Process,
    queues: Queues,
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

    fn ttl_range(&self) -> TtlRange {
        self.records.connection.ttl_range()
    }

    async fn read(&self, key: &str) -> Result<Cell<Revision>, StoreError> {
        let (records, key) = (Arc::clone(&self.records), key.to_owned());
        let read = async move { records.read(&key).await.map(|(bytes, revision)| cell(bytes, revision)) };
        self.queues.run(&self.process, read).await
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Revision,
        change: Change<'_>,
    ) -> Result<Option<Revision>, StoreError> {
        let (records, key, seen) = (Arc::clone(&self.records), key.to_owned(), *seen);
        let write = Write { bytes: change.bytes().to_vec(), mark: change.mark(), frees: change.frees() };
        self.queues.run(&self.process, async move { records.replace(&key, seen, &write).await }).await
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Revision>)>, StoreError> {
        let (records, prefix, after) =
            (Arc::clone(&self.records), prefix.to_owned(), after.map(str::to_owned));
        self.queues
            .run(&self.process, async move { records.scan(&prefix, after.as_deref(), limit).await })
            .await
    }

    fn watch(&self) -> Option<Watch> {
        if self.process.is_forked() {
            return None;
        }
        let records = Arc::clone(&self.records);
        self.listener.watch(move |hints| watch::listen(Arc::clone(&records), hints))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let records = Arc::clone(&self.records);
        self.queues.run(&self.process, async move { audit::audit(&records.connection).await }).await
    }
}

impl Drop for ZooKeeper {
    fn drop(&mut self) {
        if self.process.is_forked() {
            // The driver's tasks stayed in the parent process. Their queues may be locked for ever here.
            std::mem::forget(Arc::clone(&self.records));
        }
    }
}
