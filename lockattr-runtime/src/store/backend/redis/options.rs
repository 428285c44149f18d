//! How a Redis store is opened: URL and options.

use std::fmt;
use std::time::Duration;

use super::connection::Connection;
use super::connection::topology::endpoint::Endpoint;
use super::connection::topology::sentinel::Sentinels;
use super::connection::transport::config::{Config, HOUR, RETENTION};
use super::{RedisStore, url};
use crate::error::{LockError, Step};
use crate::store::support::credentials::{Credentials, Giver};

/// How a [`RedisStore`] is opened.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::RedisOptions;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// // Nothing listens on port 1, so this fails at once, and the error says so.
/// let error = RedisOptions::new().connect("redis://:secret@127.0.0.1:1").await.unwrap_err();
/// assert!(error.to_string().contains("refused") && !error.to_string().contains("secret"));
/// # }
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct RedisOptions {
    config: Config,
}

impl RedisOptions {
    /// The defaults: the store refuses a server that may evict held locks.
    pub fn new() -> Self {
        Self::default()
    }

    /// Accepts a server that has a memory limit and `maxmemory-policy allkeys-*`. It may evict a lock that is
    /// held, and then two callers can hold the same key.
    ///
    /// [`Store::audit`](crate::store::Store::audit) reports [`Level::None`](crate::store::Level::None) for
    /// such a server. Every other policy spares held locks.
    pub fn allow_eviction(mut self, allow: bool) -> Self {
        self.config.allow_eviction = allow;
        self
    }

    /// How long the record of a lock stays after its last use: seven days by default, and between an hour and seven
    /// days. A record has some 300 bytes, which counts where each lock has a key of its own.
    ///
    /// It must be longer than every [`lock_delay`](crate::Locker::lock_delay). All processes should say the same.
    pub fn retention(mut self, retention: Duration) -> Self {
        self.config.retention = retention.clamp(HOUR, RETENTION);
        self
    }

    /// A lock counts only when this many replicas have it: each grant, renewal and minimum hold waits for them. 0 by
    /// default.
    ///
    /// A fail-over promotes a replica, and forgets the locks that this one lacks. Then two callers may hold one key. It
    /// cannot happen if the number is that of all replicas, since the promoted one is among them.
    ///
    /// While fewer replicas are there, a request fails, nobody gets a lock, and locks that are held are lost when they
    /// expire. So with one replica a fail-over is over only when the former primary is back. All processes should say the
    /// same. Waiters of different processes then get a key in no particular order.
    pub fn replicas(mut self, replicas: u32) -> Self {
        self.config.replicas = replicas;
        self
    }

    /// Asks `give` for user and password at each new connection, for a password that changes or a token that expires.
    ///
    /// The store makes new connections while the program runs. `give` runs on the store's background thread, or on a runtime
    /// whose tasks use locks, and must not block it; it has five seconds. If it fails, its error is part of the lock's error.
    /// Sentinels keep the user and the password that they have in the URL.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::store::{Credentials, RedisOptions};
    ///
    /// # async fn fresh_token() -> Result<String, std::io::Error> { Ok(String::new()) }
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = RedisOptions::new()
    ///     .credentials(|| async { fresh_token().await.map(Credentials::password) })
    ///     .connect("rediss://app@cache.internal:6379")
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn credentials<F, W, E>(mut self, give: F) -> Self
    where
        F: Fn() -> W + Send + Sync + 'static,
        W: Future<Output = Result<Credentials, E>> + Send + 'static,
        E: fmt::Display,
    {
        self.config.giver = Some(Giver::new(give));
        self
    }

    /// Opens the store on the server of `client`. It sends nothing yet.
    ///
    /// The store takes the client's address, credentials, database and socket settings. It always switches
    /// `TCP_NODELAY` on and speaks RESP3.
    #[must_use]
    pub fn open(self, client: &redis::Client) -> RedisStore {
        RedisStore(Connection::new(Endpoint::new(client), self.config))
    }

    /// Opens the store on the primary that these Sentinels watch by the name `primary`. It sends nothing yet.
    ///
    /// The store asks the Sentinels at each new connection. It takes everything but host and port from `client`: the
    /// credentials for the primary, the database, and whether to use TLS. The credentials for the Sentinels are those of
    /// `sentinels`.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::redis::Client;
    /// use lockattr::store::RedisOptions;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = Client::open("redis://user:password@any/0")?;
    /// let sentinels = ["redis://s1:26379", "redis://s2:26379", "redis://s3:26379"].map(Client::open);
    /// let sentinels = sentinels.into_iter().collect::<Result<Vec<_>, _>>()?;
    /// let store = RedisOptions::new().replicas(1).open_sentinel(&client, "mymaster", sentinels);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn open_sentinel(
        self,
        client: &redis::Client,
        primary: &str,
        sentinels: impl IntoIterator<Item = redis::Client>,
    ) -> RedisStore {
        let sentinels = Sentinels::new(primary.to_owned(), sentinels.into_iter().collect());
        RedisStore(Connection::new(Endpoint::watched(client, sentinels), self.config))
    }

    /// Opens the store on all nodes of the Redis Cluster that `node` belongs to. It sends nothing yet.
    ///
    /// The store asks `node` for the others, or one of `others` if that is out of reach. All have the credentials and the TLS
    /// settings of `node`.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::redis::Client;
    /// use lockattr::store::RedisOptions;
    ///
    /// # fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let node = Client::open("redis://user:password@n1:6379")?;
    /// let store = RedisOptions::new().open_cluster(&node, &[Client::open("redis://n2:6379")?]);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn open_cluster(self, node: &redis::Client, others: &[redis::Client]) -> RedisStore {
        RedisStore(Connection::new(Endpoint::cluster(node, others), self.config))
    }

    /// Connects to the server that `url` names and checks it. [`RedisStore::connect`] lists the forms of the
    /// URL.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong, [`LockError::Store`] if the server cannot be reached or used.
    /// The error says why, and never shows a password.
    pub async fn connect(self, url: &str) -> Result<RedisStore, LockError> {
        let store = self.open_named(url)?;
        match store.0.check().await {
            Ok(()) => Ok(store),
            Err(source) => {
                Err(LockError::of_store(&store.0.endpoint.to_string(), Step::Connect, "redis", source))
            }
        }
    }

    /// Opens the store that `url` names, and sends nothing yet. `None` if the URL belongs to another store.
    pub(crate) fn open_url(url: &str) -> Result<Option<RedisStore>, LockError> {
        let (scheme, _) = url.split_once(':').unwrap_or_default();
        if url::is_ours(&scheme.to_ascii_lowercase()) {
            Self::new().open_named(url).map(Some)
        } else {
            Ok(None)
        }
    }

    fn open_named(mut self, url: &str) -> Result<RedisStore, LockError> {
        let endpoint = url::read(url, &mut self.config).map_err(|reason| LockError::Setup { reason })?;
        Ok(RedisStore(Connection::new(endpoint, self.config)))
    }
}

impl fmt::Debug for RedisOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Config { allow_eviction, retention, replicas, giver } = &self.config;
        f.debug_struct("RedisOptions")
            .field("allow_eviction", allow_eviction)
            .field("retention", retention)
            .field("replicas", replicas)
            .field("giver", giver)
            .finish()
    }
}
