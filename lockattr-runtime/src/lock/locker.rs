//! A locker: one store, and how this process takes locks there.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::engine::shared::Shared;
use crate::error::{LockError, Step};
use crate::held::Held;
use crate::key;
use crate::rt::env::{Env, Machine};
use crate::store::contract::erased::{ErasedStore, erase};
use crate::store::contract::{Audit, Finding, Level, Store};

/// Longest prefix, in bytes.
const LONGEST_PREFIX: usize = 128;
/// Most tasks of one process that may wait in one locker.
const MOST_WAITERS: usize = 1_000_000;

/// Takes locks in one store.
///
/// Clones are cheap and share everything. Make one locker for each process and store, and keep it.
///
/// Tasks that wait for the same key stand in one line, and only the first of them asks the store. When the
/// holder is done, its lease passes to the next task in line without a request to the store, and each task
/// gets a larger token. If another process waits for the key too, this goes on for at most 5 ms and 16 tasks.
/// With a store that does not tell whether others wait, it is always at most 5 ms and 64 tasks. A lease only
/// passes between requests for one key with the same `expires`, with renewal, and without `min_hold` and
/// `once_per`.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use std::time::Duration;
/// use lockattr::{Locker, LockError};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
/// let locker = Locker::connect("memory:").await?;
/// let guard = locker.lock("report").expires(Duration::from_secs(30)).wait(Duration::from_secs(5)).acquire().await?;
/// // … the work …
/// guard.release().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Locker {
    pub(crate) shared: Arc<Shared>,
    pub(super) prefix: Arc<str>,
    pub(super) lock_delay: Duration,
    /// How long the record of a free key stays, if the caller has said so.
    pub(super) retention: Option<Duration>,
    pub(super) max_waiters: usize,
    /// The urgent findings of `connect`. A thin pointer, since every lock request clones the locker.
    pub(super) urgent: Option<Arc<Vec<Finding>>>,
}

impl Locker {
    /// A locker on `store`. Nothing is sent yet.
    #[must_use]
    pub fn new(store: impl Store) -> Self {
        Self::on(erase(store), Arc::new(Machine::new()))
    }

    /// Opens the store that `url` names and reads its configuration. Settings that put a guarantee at risk
    /// are logged as warnings.
    ///
    /// | URL | store | Cargo feature |
    /// |---|---|---|
    /// | `memory:` | a new one in this process's memory | |
    /// | `sqlite:locks.db`, `sqlite:///var/lib/app/locks.db` | a file for all processes of this machine | `sqlite` |
    /// | `redis://user:password@host:6379/0`, `redis+unix:///run/redis.sock` | a Redis or Valkey server | `redis` |
    /// | `redis+sentinel://host1,host2/mymaster`, `redis+cluster://host1,host2` | several of them | `redis` |
    /// | `rediss://…` | the same over TLS | `redis-tls` |
    /// | `postgres://user:password@host/database` | a table in PostgreSQL | `postgres` |
    /// | `mysql://…`, `mariadb://…` | a table in MySQL or MariaDB | `mysql` |
    /// | `mongodb://host/database` | a collection in MongoDB | `mongodb` |
    /// | `etcd://host1,host2,host3` | records in etcd | `etcd` |
    /// | `zookeeper://host1,host2,host3/root` | nodes in ZooKeeper | `zookeeper` |
    /// | `quorum:` and at least three URLs, separated by spaces | a [`Quorum`](crate::store::Quorum) of them | |
    ///
    /// The documentation of each store's `connect` lists what else its URL may contain.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is invalid, its store is unknown, or the store's Cargo feature is off.
    /// The error lists the URLs that are known. [`LockError::Store`] if the store cannot be opened or
    /// reached. Neither error ever shows a password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        let mut locker = Self::on(crate::store::connect::connect(url).await?, Arc::new(Machine::new()));
        let findings = locker.audit().await?.findings;
        for finding in &findings {
            let store = locker.shared.store.name();
            if finding.is_urgent || finding.level < Level::P2 {
                tracing::warn!(store, level = ?finding.level, "{}", finding.text);
            } else {
                tracing::debug!(store, "{}", finding.text);
            }
        }
        let urgent: Vec<Finding> = findings.into_iter().filter(|finding| finding.is_urgent).collect();
        locker.urgent = (!urgent.is_empty()).then(|| Arc::new(urgent));
        Ok(locker)
    }

    /// Signs that this locker may not exclude the processes that it should, such as a quoted prefix or a second lock
    /// table. They were found by [`connect`](Self::connect) and [`prefix`](Self::prefix), which also log them; this
    /// method sends no request.
    #[must_use]
    pub fn warnings(&self) -> Vec<Finding> {
        self.urgent
            .iter()
            .flat_map(|urgent| urgent.iter().cloned())
            .chain(audit_prefix(&self.prefix))
            .collect()
    }

    pub(crate) fn on(store: Arc<dyn ErasedStore>, env: Env) -> Self {
        let prefix = Arc::from(store.default_prefix());
        let shared = Shared::new(store, env);
        Self {
            shared,
            prefix,
            lock_delay: Duration::ZERO,
            retention: None,
            max_waiters: MOST_WAITERS,
            urgent: None,
        }
    }

    /// Puts `prefix` before every key, instead of the store's default. It may be empty. Two programs exclude
    /// each other only if both prefix and key are the same. A prefix with surrounding quotes or whitespace is used as
    /// given, with a warning.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the prefix has more than 128 bytes or contains control characters.
    pub fn prefix(mut self, prefix: &str) -> Result<Self, LockError> {
        if prefix.len() > LONGEST_PREFIX {
            return Err(LockError::Setup {
                reason: format!("the prefix has {} bytes; the limit is {LONGEST_PREFIX}", prefix.len()),
            });
        }
        if prefix.chars().any(char::is_control) {
            return Err(LockError::Setup { reason: "the prefix contains a control character".to_owned() });
        }
        if let Some(finding) = audit_prefix(prefix) {
            tracing::warn!(store = self.shared.store.name(), "{}", finding.text);
        }
        self.prefix = Arc::from(prefix);
        Ok(self)
    }

    /// How long another holder's lease still keeps this locker out after it has expired without a release.
    /// Zero by default. Set it to 250 ms if a fail-over may change the store's clock. Set it longer if writes
    /// that a dead holder has sent may still be on their way.
    #[must_use]
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay;
        self
    }

    /// How many tasks of this process may wait for locks of this locker. 1,000,000 by default. One more gets
    /// [`LockError::QueueFull`].
    #[must_use]
    pub fn max_waiters(mut self, most: usize) -> Self {
        self.max_waiters = most;
        self
    }

    /// The locks that this locker holds now. None in a forked child: they are the parent's.
    #[must_use]
    pub fn held(&self) -> Vec<Held> {
        if self.shared.env.is_forked() {
            return Vec::new();
        }
        self.shared.leases.held().into_iter().map(Held::of).collect()
    }

    /// Reads what the store's configuration guarantees.
    ///
    /// # Errors
    ///
    /// [`LockError::Store`] if the store cannot be asked.
    pub async fn audit(&self) -> Result<Audit, LockError> {
        let audit = self.shared.store.audit().await;
        let mut audit =
            audit.map_err(|error| self.store_error("the store's configuration", Step::Audit, error))?;
        audit.findings.extend(audit_prefix(&self.prefix));
        Ok(audit)
    }

    /// Fails if the store's configuration guarantees less than `level`.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::Level};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::connect("memory:").await?.require(Level::P2).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`], with the reasons, if it guarantees less. [`LockError::Store`] if the store
    /// cannot be asked.
    pub async fn require(self, level: Level) -> Result<Self, LockError> {
        let audit = self.audit().await?;
        if audit.level >= level {
            return Ok(self);
        }
        let store = self.shared.store.name();
        let findings: Vec<_> =
            audit.findings.into_iter().filter(|f| f.level < level).map(|f| f.text).collect();
        Err(LockError::Setup {
            reason: format!(
                "{level:?} is required, but the {store} store only reaches {:?}: {}",
                audit.level,
                findings.join("; ")
            ),
        })
    }

    /// The key as the store keeps it.
    pub(super) fn store_key(&self, key: &str) -> Arc<str> {
        let canonical = key::canonical(key);
        if self.prefix.is_empty() {
            Arc::from(canonical)
        } else {
            Arc::from([&*self.prefix, &*canonical].concat())
        }
    }

    pub(super) fn store_error(&self, what: &str, step: Step, source: crate::error::StoreError) -> LockError {
        LockError::of_store(what, step, self.shared.store.name(), source)
    }
}

/// A shell strips quotes and padding from an env file, and `docker run --env-file` keeps them. Stripping them here
/// would move the locks of a running deployment.
fn audit_prefix(prefix: &str) -> Option<Finding> {
    let stray = if prefix.trim() != prefix {
        "whitespace"
    } else if prefix.trim_matches(['"', '\'', '`', '“', '”', '‘', '’']) != prefix {
        "a quotation mark"
    } else {
        return None;
    };
    let text = format!(
        "the prefix `{prefix}` starts or ends with {stray}, so processes that omit it use separate locks; if that is \
         unintended (env files are a common cause), stop the processes that use this prefix and correct it"
    );
    Some(Finding::new(Level::P2, text).urgent())
}

impl fmt::Debug for Locker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Locker")
            .field("store", &self.shared.store.name())
            .field("prefix", &self.prefix)
            .finish_non_exhaustive()
    }
}
