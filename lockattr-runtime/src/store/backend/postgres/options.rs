//! How a PostgreSQL store is opened: URL and options.

use std::fmt;
use std::future::Future;
use std::sync::{Arc, OnceLock};

use sqlx::Row as _;
use sqlx::postgres::{PgConnectOptions, PgPool, Postgres};

use super::codec::{unexpected, unreadable};
use super::{PostgresStore, Shared, error, queries, url};
use crate::error::{LockError, Step, StoreError};
use crate::store::support::credentials::{Credentials, Giver};
use crate::store::support::listener::Listener;
use crate::store::support::scheme::normalize;
use crate::store::support::sql::{
    Login, Pool, Settings, Table, Target, Urgency, ignored, parameters, unknown,
};

const QUOTE: char = '"';

/// How a [`PostgresStore`] is opened.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::PostgresOptions;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// // Nothing listens on port 1, so this fails at once, and the error says so.
/// let options = PostgresOptions::new().table("locks.jobs").unwrap();
/// let error = options.connect("postgres://app:secret@127.0.0.1:1/app").await.unwrap_err();
/// assert!(error.to_string().contains("refused") && !error.to_string().contains("secret"));
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct PostgresOptions {
    table: Table,
    migrate: bool,
    notify: bool,
    giver: Option<Giver>,
}

impl Default for PostgresOptions {
    fn default() -> Self {
        Self { table: Table::default(QUOTE), migrate: false, notify: false, giver: None }
    }
}

impl PostgresOptions {
    /// The defaults: the table is `lockattr_lock` and must exist.
    pub fn new() -> Self {
        Self::default()
    }

    /// The name of the table, `lockattr_lock` by default. It may begin with a schema and a dot; otherwise the
    /// connection's `search_path` decides.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] unless both names consist of letters, digits and underscores, at most 63, and begin with
    /// no digit.
    pub fn table(mut self, name: &str) -> Result<Self, LockError> {
        self.table = Table::new(name, QUOTE).map_err(|reason| LockError::Setup { reason })?;
        Ok(self)
    }

    /// Creates the table when [`connect`](Self::connect) finds none; the user needs the right to create tables. Off
    /// by default: see [`PostgresStore::migrate`].
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Notifies waiters in other processes as soon as a lock is free, by `NOTIFY` and `LISTEN`. Off by default.
    /// Waiters poll at least once a second in any case, so a lost notification only delays them.
    ///
    /// Switch it on in all processes that share the table: the process that releases a lock notifies, and a process
    /// with waiters listens, on one more connection. That connection must lead to the server itself. Behind a proxy
    /// such as `PgBouncer` nobody can listen, and waiters only poll.
    ///
    /// **What it costs**: `PostgreSQL` commits transactions that notify one at a time, in all databases of the
    /// server. A release therefore waits while another one reaches the disk, and so do the application's own
    /// notifications. Any user of the database can listen to the keys.
    pub fn notify(mut self, notify: bool) -> Self {
        self.notify = notify;
        self
    }

    /// Asks `give` for user and password at each new connection, for a password that changes or a token that expires.
    ///
    /// The store makes new connections while the program runs. `give` runs on the store's background thread and must not
    /// block it; it has five seconds. If it fails, its error is part of the lock's error.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::store::{Credentials, PostgresOptions};
    ///
    /// # async fn fresh_token() -> Result<String, std::io::Error> { Ok(String::new()) }
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = PostgresOptions::new()
    ///     .credentials(|| async { fresh_token().await.map(Credentials::password) })
    ///     .connect("postgres://app@db.internal/app?sslmode=verify-full")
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

    /// The statement that creates the table, for a migration of your own.
    #[must_use]
    pub fn ddl(&self) -> String {
        queries::ddl(&self.table)
    }

    /// Opens the store on the server of `options`. It sends nothing yet, so problems show with the first request.
    #[must_use]
    pub fn open(self, options: PgConnectOptions) -> PostgresStore {
        self.open_with(Settings::Own(options))
    }

    fn open_with(self, settings: Settings<Postgres>) -> PostgresStore {
        PostgresStore(Arc::new(Shared {
            connections: Arc::new(Pool::new(Login::new(settings, self.giver))),
            table: self.table,
            schema: OnceLock::new(),
            notifies: self.notify,
            listener: Listener::default(),
        }))
    }

    /// Opens the store with the connection settings of the application's pool. It sends nothing yet.
    ///
    /// The store makes up to four connections of its own. Those of the pool belong to the application's runtime, may
    /// be in a transaction, and may all be in use by the bodies that hold the locks. New connections follow the pool's
    /// settings, also after [`set_connect_options`](sqlx::Pool::set_connect_options).
    ///
    /// The store keeps a handle of the pool. So end the pool with [`close`](sqlx::Pool::close): to drop your own handles
    /// is not enough.
    #[must_use]
    pub fn from_pool(self, pool: &PgPool) -> PostgresStore {
        self.open_with(Settings::Pool(pool.clone()))
    }

    /// Connects to the server that `url` names, and checks the server and the table. [`PostgresStore::connect`] has
    /// the form of the URL.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong, [`LockError::Store`] if the server or the table cannot be reached or
    /// used. The error says why, and never shows a password.
    pub async fn connect(mut self, url: &str) -> Result<PostgresStore, LockError> {
        let target = self.read(url).map_err(|reason| LockError::Setup { reason })?;
        let migrate = self.migrate;
        // A table's own schema goes before all others.
        let schemas: Vec<_> = if self.table.plain().contains('.') {
            Vec::new()
        } else {
            ignored(url, &[], &["currentschema", "schema", "searchpath"]).collect()
        };
        let store = self.open_with(Settings::Url(target));
        let place = store.0.connections.login.addresses();
        let checked = async {
            for schemas in &schemas {
                store.check_schema(schemas).await?;
            }
            if migrate {
                store.create().await?;
            }
            store.check().await
        };
        match checked.await {
            Ok(()) => Ok(store),
            Err(source) => Err(LockError::of_store(&place, Step::Connect, "postgres", source)),
        }
    }

    /// Errors must not repeat any part of the URL: the password may be anywhere in it.
    pub(crate) fn read(&mut self, url: &str) -> Result<Target<PgConnectOptions>, String> {
        let (url, ours) = parameters(&normalize(url))?;
        for (name, value) in ours {
            match (name.as_str(), value.as_str()) {
                ("lockattr_migrate", "true") => self.migrate = true,
                ("lockattr_migrate", "false") => self.migrate = false,
                ("lockattr_notify", "true") => self.notify = true,
                ("lockattr_notify", "false") => self.notify = false,
                ("lockattr_table", name) => self.table = Table::new(name, QUOTE)?,
                _ => {
                    return Err(unknown(
                        "`lockattr_migrate=` and `lockattr_notify=` with `true` or `false`, `lockattr_table=name`, and \
                         the driver's own, such as `sslmode=`",
                    ));
                }
            }
        }
        url::read(&url, &self.table)
    }
}

impl PostgresStore {
    /// Refuses `schemas` from the URL that do not have the table: the driver ignores them, and a process that obeyed
    /// them would let a second holder in while older processes run.
    async fn check_schema(&self, schemas: &str) -> Result<(), StoreError> {
        let table = &self.0.table;
        let rows = self.run(Urgency::InLine, queries::schema(table)).await?;
        let used: String = rows.first().ok_or_else(unexpected)?.try_get("schema").map_err(unreadable)?;
        if schemas.split(',').any(|name| name.trim().trim_matches('"') == used) {
            return Ok(());
        }
        let name = table.plain();
        Err(StoreError::refused(format!(
            "the schema that the URL names after its `?` was ignored so far, and the locks are in the schema `{used}`: to \
             go on with them, leave it out or write `lockattr_table={used}.{name}`; `lockattr_table=` with the other \
             schema is right once no older process runs"
        )).not_retryable())
    }

    pub(super) async fn create(&self) -> Result<(), StoreError> {
        // Check first: a user without the right to create tables may use an existing one.
        let checked = self.ask(Urgency::InLine, queries::check(&self.0.table)).await;
        let Err(failed) = checked else { return Ok(()) };
        if error::is_locked(&failed) {
            return Err(error::of_request(failed, &self.0.table));
        }
        match self.ask(Urgency::InLine, queries::ddl(&self.0.table)).await {
            Ok(_) => Ok(()),
            // If two processes create the table at once, one of them fails, and the table is there.
            Err(error) => match self.ask(Urgency::InLine, queries::check(&self.0.table)).await {
                Ok(_) => Ok(()),
                Err(_) => Err(error::of_creating(error, &self.0.table)),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read() {
        let mut options = PostgresOptions::new();
        let url = "postgres://ann:p%40ss@host:7000/app?lockattr_migrate=true&sslmode=disable&lockattr_table=a.b&lockattr_notify=true";
        let read = options.read(url).unwrap().hosts.remove(0);
        assert_eq!((read.get_host(), read.get_port(), read.get_database()), ("host", 7000, Some("app")));
        assert_eq!((options.migrate, options.notify, options.table.quoted()), (true, true, "\"a\".\"b\""));
        let read = options
            .read("postgresql:///app?host=/run/x&user=ann&lockattr_migrate=false")
            .unwrap()
            .hosts
            .remove(0);
        assert_eq!(read.get_socket().map(|socket| socket.display().to_string()).as_deref(), Some("/run/x"));
        assert_eq!((options.migrate, read.get_username()), (false, "ann"));
    }

    #[test]
    fn a_parameter_that_the_driver_ignores_names_no_other_place() {
        let read = |query: &str| {
            PostgresOptions::new().read(&format!("postgres://ann:hunter2@host:7000/app?{query}"))
        };
        for same in
            ["db=app&table=lockattr_lock", "host=b&port=3&dbname=c&db=c", "hostaddr=127.0.0.1", "schema=any"]
        {
            assert!(read(same).is_ok(), "{same}");
        }
        for other in
            ["db=b", "database=b", "Host=b", "service=b", "unix_sock=/x", "table=b", "host=b&server=host"]
        {
            let why = read(other).unwrap_err();
            assert!(why.contains("once no older process runs") && !why.contains("hunter2"), "{other}: {why}");
        }
    }

    #[test]
    fn wrong_urls_are_explained_and_not_shown() {
        for url in [
            "postgres://ann:hunter2@host:port/app",
            "postgres://ann:hunter2@host/app?sslmode=hunter2",
            "postgres://ann:hunter2@host/app?lockattr_tabel=hunter2",
            "postgres://ann:hunter2@host/app?lockattr_table=a-hunter2",
        ] {
            let why = PostgresOptions::new().read(url).unwrap_err();
            assert!(!why.contains("hunter2") && !why.contains("host:port"), "{why}");
            assert!(why.contains("postgres:") || why.contains("table") || why.contains("takes"), "{why}");
        }
    }
}
