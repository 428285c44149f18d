//! The NATS store: one subject per key in a key-value bucket, replaced by a conditional publish.
//!
//! It calls the JetStream API itself, because the driver's `kv::Store` may read from a replica.
//!
//! Invariant: only a committed write grants or extends a lease. A leader that has lost its quorum still answers reads
//! for a while, so a read may be stale, and then the write that depends on it fails.

mod audit;
pub(crate) mod codec;
pub(crate) mod connection;
mod error;
mod options;
mod records;
pub(crate) mod url;
mod watch;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use self::connection::bucket::Bucket;
pub use self::options::NatsOptions;
use self::records::scan;
use crate::error::{LockError, StoreError};
use crate::store::adapter::cells::{Cell, CellStore, Cells, Change, ScanPage, run_in_background};
use crate::store::contract::{Audit, Usage, Watch};
use crate::store::rules::server_clock::ServerClock;
use crate::store::support::listener::Listener;

/// Stores locks in a key-value bucket of NATS JetStream, on nats-server 2.14.4 or later, or 2.10.27 without a cluster.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// # use lockattr::{Locker, store::NatsStore};
/// # async fn start() -> Result<(), lockattr::LockError> {
/// let locker = Locker::new(NatsStore::connect("nats://n1,n2,n3/locks?fair=true").await?);
/// # Ok(()) }
/// ```
///
/// Clones share one connection, which runs on a background thread. See the [guide] for server requirements and
/// permissions.
///
/// [guide]: https://docs.rs/lockattr/latest/lockattr/guide/stores/nats/index.html
pub type NatsStore = CellStore<Nats>;

impl NatsStore {
    /// Connects to `nats://user:password@host1:4222,host2/BUCKET` with the default [`NatsOptions`], and checks the
    /// server and the bucket. A token takes the place of `user:password`. For TLS, use the scheme `nats+tls:`.
    ///
    /// Each host may repeat the scheme and the login, as in
    /// `nats://user:password@host1,nats://user:password@host2/BUCKET`. Do not repeat the login without the scheme.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if the URL or a file that it names is invalid. Returns [`LockError::Store`] if the
    /// server is unreachable, too old or rejects the login, or if the bucket is missing or could delete a held lock.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        NatsOptions::new().connect(url).await
    }
}

/// The compare-and-swap backend of [`NatsStore`], which applications use instead.
pub struct Nats {
    bucket: Arc<Bucket>,
    location: String,
    listener: Listener,
}

impl Nats {
    /// Runs `work` on the keeper, which drives the connection and its timeouts.
    async fn run<T, F>(&self, work: impl FnOnce(Arc<Bucket>) -> F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
    {
        if self.bucket.connection.is_forked() {
            return Err(
                StoreError::refused("the connection belongs to the parent process; connect again").lasting()
            );
        }
        run_in_background(work(Arc::clone(&self.bucket))).await
    }
}

impl fmt::Debug for Nats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Nats").field(&self.location).finish()
    }
}

// `has_version_per_key` stays off: while a write awaits its quorum, others conflict with a record that has not changed.
impl Cells for Nats {
    /// The revision of the key's last message, or zero if it has none.
    type Version = u64;

    const FORGETS_ONE_OFF_KEYS: bool = true;

    fn name(&self) -> &'static str {
        "nats"
    }

    fn location(&self) -> Option<String> {
        Some(self.location.clone())
    }

    fn server_clock(&self) -> Option<ServerClock> {
        Some(self.bucket.clock.clone())
    }

    async fn read(&self, key: &str) -> Result<Cell<u64>, StoreError> {
        let key = key.to_owned();
        self.run(async move |bucket| bucket.read(&key).await).await
    }

    async fn replace(&self, key: &str, seen: &u64, change: Change<'_>) -> Result<Option<u64>, StoreError> {
        let key = key.to_owned();
        let seen = *seen;
        let bytes = change.bytes().to_vec();
        let frees = change.frees();
        self.run(async move |bucket| {
            if bytes.is_empty() && seen > 0 {
                return Ok(bucket.purge(&key, seen).await?.then_some(0));
            }
            let revision = bucket.put_if_unchanged(&key, seen, bytes).await?;
            if revision.is_some() && frees {
                watch::notify(&bucket, key).await;
            }
            Ok(revision)
        })
        .await
    }

    fn scans_in_order(&self) -> bool {
        false
    }

    async fn scan(&self, prefix: &str, _: Option<&str>, _: usize) -> Result<ScanPage<u64>, StoreError> {
        let prefix = prefix.to_owned();
        self.run(async move |bucket| scan::cells(&bucket, &prefix).await).await
    }

    async fn keys_unwritten_for(&self, age: Duration) -> Result<Option<Vec<String>>, StoreError> {
        self.run(async move |bucket| scan::old_keys_and_purge_tombstones(&bucket, age).await).await.map(Some)
    }

    async fn estimate_usage(&self) -> Result<Option<Usage>, StoreError> {
        self.run(async |bucket| Ok(Some(bucket.info().await?.usage()))).await
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        self.run(async |bucket| bucket.audit().await).await
    }

    fn has_watch(&self) -> bool {
        true
    }

    fn watch(&self) -> Option<Watch> {
        if self.bucket.connection.is_forked() {
            return None;
        }
        let bucket = Arc::clone(&self.bucket);
        self.listener.watch(move |wakes| watch::forward_notifications(Arc::clone(&bucket), wakes))
    }
}
