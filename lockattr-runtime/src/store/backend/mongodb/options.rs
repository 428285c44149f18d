//! How a MongoDB store is opened.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use mongodb::Client;
use mongodb::options::ClientOptions;

use super::MongoDbStore;
use super::connection::Connection;
use super::connection::client::ClientCache;
use super::url::servers;
use crate::error::{LockError, Step};
use crate::store::support::credentials::{Credentials, Giver};

/// How long a request waits for a server that can be written to. It is less than every time-out of the core, which
/// then tries again.
const SELECTION: Duration = Duration::from_millis(900);
const CONNECT: Duration = Duration::from_secs(5);
/// How many connections the driver makes at most, by default.
const POOL: u32 = 10;
/// How often a request is tried again, after a longer pause each time, if the server makes no new connection for it. One
/// that the store has already is free by then.
const RETRIES: u32 = 4;

/// How a [`MongoDbStore`] is opened.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::MongoDbOptions;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// // Nothing listens on port 1, and the error says so.
/// let options = MongoDbOptions::new().collection("locks");
/// let error = options.connect("mongodb://app:secret@127.0.0.1:1/app").await.unwrap_err();
/// assert!(error.to_string().contains("refused") && !error.to_string().contains("secret"));
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct MongoDbOptions {
    database: Option<String>,
    pub(super) collection: String,
    pub(super) notify: bool,
    pub(super) giver: Option<Giver>,
}

impl Default for MongoDbOptions {
    fn default() -> Self {
        Self { database: None, collection: "lockattr_lock".to_owned(), notify: false, giver: None }
    }
}

impl MongoDbOptions {
    /// The defaults: the collection `lockattr_lock` in the database that the URL names, or in `lockattr`.
    pub fn new() -> Self {
        Self::default()
    }

    /// The database of the collection. By default it is the one that the URL or the client's options name, or
    /// `lockattr`.
    pub fn database(mut self, name: impl Into<String>) -> Self {
        self.database = Some(name.into());
        self
    }

    /// The name of the collection, `lockattr_lock` by default. Nothing else may use the collection.
    pub fn collection(mut self, name: impl Into<String>) -> Self {
        self.collection = name.into();
        self
    }

    /// Notifies waiters as soon as a lock is free, by a change stream on the collection. Off by default. Waiters poll
    /// at least once a second in any case, also if the stream cannot be opened.
    ///
    /// Switch it on in the processes that wait; those that only release do not need it. While there are waiters,
    /// their process has one more connection, for which the server reads its whole log of changes and sends the keys
    /// that were released. The stream needs a replica set or a sharded cluster, and the right to `changeStream` on
    /// the collection, which the role `readWrite` has.
    pub fn notify(mut self, notify: bool) -> Self {
        self.notify = notify;
        self
    }

    /// Asks `give` for user and password, for a password that changes or a token that expires.
    ///
    /// The driver keeps the password that it was given. So `give` is asked at the start, and again when the server refuses a
    /// login, but at most once a second. It runs on the store's background thread and must not block it; it has five seconds.
    /// If it fails, its error is part of the lock's error. A client of the application keeps its own password.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::store::{Credentials, MongoDbOptions};
    ///
    /// # async fn from_vault() -> Result<(String, String), std::io::Error> { Ok(Default::default()) }
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = MongoDbOptions::new()
    ///     .credentials(|| async { from_vault().await.map(|(user, password)| Credentials::new(user, password)) })
    ///     .connect("mongodb://db.internal/app?authSource=admin")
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
        self.giver = Some(Giver::new(give));
        self
    }

    /// Opens the store on the servers of `settings`. It sends nothing yet, so problems show with the first request.
    ///
    /// Unless `settings` say otherwise, a request waits at most 900 milliseconds for a server that can be written to,
    /// and connecting takes at most five seconds. The store ignores their read preference and write concern: it reads
    /// from the primary, and waits until a majority has journaled each write.
    #[must_use]
    pub fn open(self, mut settings: ClientOptions) -> MongoDbStore {
        settings.server_selection_timeout.get_or_insert(SELECTION);
        settings.connect_timeout.get_or_insert(CONNECT);
        settings.max_adaptive_retries.get_or_insert(RETRIES);
        // The change stream has a connection to itself. Zero means no limit.
        if self.notify && settings.max_pool_size != Some(0) {
            settings.max_pool_size = Some(settings.max_pool_size.unwrap_or(POOL).saturating_add(1));
        }
        self.with(settings, None)
    }

    /// Opens the store with a client of the application. It sends nothing yet.
    ///
    /// The client's connections live on the application's runtime. While that runtime is blocked, or after it has
    /// ended, leases are lost. [`open`](Self::open) makes a client that does not depend on it.
    #[must_use]
    pub fn from_client(self, client: &Client) -> MongoDbStore {
        let mut settings = ClientOptions::default();
        // Only the database's name is used.
        settings.default_database = client.default_database().map(|database| database.name().to_owned());
        settings.hosts.clear();
        self.with(settings, Some(client.clone()))
    }

    fn with(self, settings: ClientOptions, client: Option<Client>) -> MongoDbStore {
        let database = self.database.or_else(|| settings.default_database.clone());
        let database = database.unwrap_or_else(|| "lockattr".to_owned());
        let giver = self.giver.filter(|_| client.is_none());
        let clients = ClientCache::new(settings, giver, client);
        let connection = Arc::new(Connection::new(clients, database, self.collection));
        MongoDbStore { connection, listener: self.notify.then(Arc::default) }
    }

    /// Connects to the servers that `url` names and checks them. [`MongoDbStore::connect`] has the form of the URL.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong, [`LockError::Store`] if no server can be reached or used. The error
    /// says why, and never shows a password.
    pub async fn connect(mut self, url: &str) -> Result<MongoDbStore, LockError> {
        let url = self.read(url).map_err(|reason| LockError::Setup { reason })?;
        let settings = servers(url).await?;
        let store = self.open(settings);
        match store.check().await {
            Ok(()) => Ok(store),
            Err(source) => {
                Err(LockError::of_store(&store.connection.place(), Step::Connect, "mongodb", source))
            }
        }
    }
}
