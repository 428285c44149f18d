//! The etcd store: a record for each key, and a liveness marker that etcd deletes when the lease expires.

mod audit;
mod codec;
mod connection;
mod error;
mod options;
mod records;
#[cfg(test)]
mod tests;
mod url;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::codec::Codec;
use self::connection::Connection;
pub use self::options::EtcdOptions;
use self::records::{EtcdCells, Revision};
use crate::error::{LockError, StoreError};
use crate::store::adapter::cells::{Cell, CellStore, Cells, Change};
use crate::store::contract::{Audit, TtlRange, Usage, Watch};
use crate::store::support::listener::Listener;
use crate::store::support::tls;

/// The shortest lease that etcd grants with its default election timeout.
const MIN_TTL: Duration = Duration::from_secs(2);

/// A store backed by etcd 3.4 or later.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{Locker, store::EtcdStore};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let store = EtcdStore::connect("etcd://a.internal:2379,b.internal:2379,c.internal:2379").await?;
/// let locker = Locker::new(store);
/// # Ok(())
/// # }
/// ```
///
/// Grants are persisted by a majority, so locks survive a failover. Connections run on a background thread,
/// and waiters are notified when a lock is released or its holder crashes.
///
/// The store uses one member at a time, and switches to the next on failure. See the
/// [guide](https://docs.rs/lockattr/latest/lockattr/guide/stores/etcd/index.html) for permissions, TLS,
/// expiry and limits.
pub type EtcdStore = CellStore<Etcd>;

impl EtcdStore {
    /// Connects to `url` with the default [`EtcdOptions`], and checks permissions.
    ///
    /// The format is `etcd://user:password@host1:2379,host2:2379/directory`, where only the hosts are
    /// required. For TLS, enable the `etcd-tls` feature and use `etcds:`, optionally with PEM files in the
    /// `ca`, `cert` and `key` parameters.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL is invalid, and [`LockError::Store`] if no server is
    /// reachable, authentication fails or a permission is missing. Errors never contain the password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        EtcdOptions::new().connect(url).await
    }
}

/// The compare-and-swap backend of [`EtcdStore`], which applications use instead.
pub struct Etcd {
    records: EtcdCells,
    listener: Listener,
    /// The scheme and hosts, if known.
    cluster_url: String,
    skips_tls_verification: bool,
}

impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd").field("place", &self.describe()).finish_non_exhaustive()
    }
}

impl Etcd {
    fn new(connection: Connection, options: &EtcdOptions) -> Self {
        let records = EtcdCells {
            connection: Arc::new(connection),
            codec: Codec::new(&options.directory, options.leading_slash),
        };
        Self {
            records,
            listener: Listener::default(),
            cluster_url: "etcd".to_owned(),
            skips_tls_verification: false,
        }
    }

    fn into_store(self) -> EtcdStore {
        let dispatcher = self.records.connection.dispatcher.clone();
        EtcdStore::with_dispatcher(self, dispatcher).with_waitlist(true)
    }

    /// The members and the directory, for error messages.
    fn describe(&self) -> String {
        format!("{}, {}", self.records.connection.hosts(), self.records.codec.directory())
    }
}

impl Cells for Etcd {
    type Version = Revision;

    fn name(&self) -> &'static str {
        "etcd"
    }

    fn location(&self) -> Option<String> {
        Some(format!("{} (directory {})", self.cluster_url, self.records.codec.directory()))
    }

    fn ttl_range(&self) -> TtlRange {
        TtlRange { min: MIN_TTL, ..TtlRange::default() }
    }

    async fn read(&self, key: &str) -> Result<Cell<Revision>, StoreError> {
        self.records.read(key).await
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Revision,
        change: Change<'_>,
    ) -> Result<Option<Revision>, StoreError> {
        self.records.replace(key, seen, change).await
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Revision>)>, StoreError> {
        self.records.scan(prefix, after, limit).await
    }

    fn watch(&self) -> Option<Watch> {
        if self.records.connection.is_forked() {
            return None;
        }
        let (connection, codec) = (Arc::clone(&self.records.connection), self.records.codec.clone());
        self.listener
            .watch(move |wakeups| watch::listen_until_error(Arc::clone(&connection), codec.clone(), wakeups))
    }

    async fn estimate_usage(&self) -> Result<Option<Usage>, StoreError> {
        Ok(Some(Usage::from_count(self.records.count().await?, 650)))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let mut audit = audit::audit(&self.records.connection).await?;
        audit.findings.extend(self.skips_tls_verification.then(|| tls::unverified_finding(audit.level)));
        Ok(audit)
    }
}
