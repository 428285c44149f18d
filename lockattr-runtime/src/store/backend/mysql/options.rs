//! How a MySQL store is opened: URL and options.

use std::fmt;
use std::time::Duration;

use sqlx::mysql::{MySql, MySqlConnectOptions, MySqlPool};

use super::{MySqlStore, queries, url};
use crate::error::{LockError, setup_error};
use crate::store::support::credentials::{Credentials, CredentialsProvider};
use crate::store::support::sql::{ParsedUrl, SettingsSource, SqlOptions, SqlStore};

const IDENTIFIER_QUOTE: char = '`';

/// Options for opening a [`MySqlStore`].
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::store::MySqlOptions;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// // Nothing listens on port 1, so this fails at once, and the error says so.
/// let options = MySqlOptions::new().table("locks.jobs").unwrap();
/// let error = options.connect("mysql://app:secret@127.0.0.1:1/app").await.unwrap_err();
/// assert!(error.to_string().contains("refused") && !error.to_string().contains("secret"));
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct MySqlOptions {
    sql: SqlOptions,
}

impl Default for MySqlOptions {
    fn default() -> Self {
        Self { sql: SqlOptions::new(IDENTIFIER_QUOTE) }
    }
}

impl MySqlOptions {
    /// Returns the default options, which use an existing table named `lockattr_lock`.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the table name, `lockattr_lock` by default. Without a `database.` prefix, the table is in the
    /// connection's database.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] unless each part has 1 to 63 ASCII letters, digits or underscores, and does not start
    /// with a digit.
    pub fn table(mut self, name: &str) -> Result<Self, LockError> {
        self.sql.set_table(name).map_err(setup_error)?;
        Ok(self)
    }

    /// Makes [`connect`](Self::connect) create the table if it is missing, which requires the `create` privilege. Off
    /// by default. See also [`MySqlStore::migrate`].
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.sql.migrate = migrate;
        self
    }

    /// Sets how many connections the store may open, from 4 to 32. Defaults to 4. While a synchronous standby is down,
    /// the server can have up to `2 * count + 4` of its sessions.
    ///
    /// More help only calls that are not batched, such as readers and permit holders on many different keys.
    ///
    /// At the database's own connection limit, a locker shares the connections that it has, warns once, and tries
    /// another login about once a second. If it has none, and the server has rejected its logins for a second, only
    /// renewals and releases keep trying. Other requests share one login every 250 ms, so they can fail for that long
    /// after the server has recovered.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if `count` is out of range.
    pub fn connections(mut self, count: usize) -> Result<Self, LockError> {
        self.sql.set_connections(count).map_err(setup_error)?;
        Ok(self)
    }

    /// Sets how long a promoted asynchronous replica grants no locks, so that the holders of lost ones stop first. The
    /// default is 10 seconds. Zero turns this protection off.
    pub fn grace(mut self, length: Duration) -> Self {
        self.sql.grace = Some(length);
        self
    }

    /// Calls `give` for the credentials of each new connection, to support rotating passwords and expiring tokens.
    ///
    /// `give` runs on the store's background thread and must not block. It times out after five seconds. If it fails,
    /// the lock's error includes its message.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// use lockattr::store::{Credentials, MySqlOptions};
    ///
    /// # async fn from_vault() -> Result<(String, String), std::io::Error> { Ok(Default::default()) }
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let store = MySqlOptions::new()
    ///     .credentials(|| async { from_vault().await.map(|(user, password)| Credentials::new(user, password)) })
    ///     .connect("mysql://db.internal/app?ssl-mode=verify_identity")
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
        self.sql.credentials = Some(CredentialsProvider::new(give));
        self
    }

    /// Returns the `CREATE TABLE` statement, for use in your own migrations.
    #[must_use]
    pub fn ddl(&self) -> String {
        queries::create_table_sql(&self.sql.table)
    }

    /// Creates a store from sqlx's connection options. It connects lazily, so problems surface on the first request.
    #[must_use]
    pub fn open(self, options: MySqlConnectOptions) -> MySqlStore {
        self.open_with(SettingsSource::Explicit(options))
    }

    fn open_with(self, settings: SettingsSource<MySql>) -> MySqlStore {
        MySqlStore(SqlStore::new(self.sql, settings, super::MySqlState::default()))
    }

    /// Creates a store with a pool's connection settings. It connects lazily.
    ///
    /// The store opens dedicated [connections](Self::connections), so that an exhausted pool or a blocked runtime cannot delay
    /// renewals. They follow changes made with [`set_connect_options`](https://docs.rs/sqlx/0.9/sqlx/struct.Pool.html#method.set_connect_options).
    ///
    /// They skip the pool's `after_connect`. Unless the [table](Self::table) has a database, the store runs that callback
    /// once, on an extra connection and on its background thread. Requests fail if it selects another database.
    ///
    /// The store keeps a clone of the pool, so dropping yours does not close it. Call [`close`](https://docs.rs/sqlx/0.9/sqlx/struct.Pool.html#method.close)
    /// instead.
    #[must_use]
    pub fn from_pool(self, pool: &MySqlPool) -> MySqlStore {
        self.open_with(SettingsSource::Pool(pool.clone()))
    }

    /// Connects to `url`, and checks the server and the lock table.
    ///
    /// # Errors
    ///
    /// See [`MySqlStore::connect`], which also describes the URL.
    pub async fn connect(mut self, url: &str) -> Result<MySqlStore, LockError> {
        let target = self.parse_url(url).map_err(setup_error)?;
        let (migrate, store) = (self.sql.migrate, self.open_with(SettingsSource::Url(target)));
        store
            .0
            .migrate_if_requested_and_check(migrate, &store.0.pool.connector.comma_separated_addresses())
            .await?;
        Ok(store)
    }

    /// Applies the URL's `lockattr_` parameters to these options, and parses the rest for the driver. Errors must not
    /// repeat any part of the URL: the password may be anywhere in it.
    pub(crate) fn parse_url(&mut self, url: &str) -> Result<ParsedUrl<MySqlConnectOptions>, String> {
        let accepted = "`lockattr_migrate=true` or `=false`, `lockattr_table=name`, `lockattr_connections=4`, `lockattr_grace=10`, `lockattr_password_file=path`, \
                        and the driver's own, such as `ssl-mode=`";
        url::parse(&self.sql.apply_and_strip_lockattr_parameters(url, None, accepted)?, &self.sql.table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_set_connection_and_store_options() {
        let mut options = MySqlOptions::new();
        for scheme in ["mysql", "mariadb"] {
            let url = format!("{scheme}://ann:p%40ss@host:7000/app?lockattr_migrate=true&lockattr_table=a.b");
            let read = options.parse_url(&url).unwrap().host_options.remove(0);
            assert_eq!((read.get_host(), read.get_port(), read.get_database()), ("host", 7000, Some("app")));
            assert_eq!((options.sql.migrate, options.sql.table.quoted()), (true, "`a`.`b`"));
        }
    }

    #[test]
    fn an_ignored_parameter_that_contradicts_the_url_is_rejected() {
        let read = |query: &str| {
            MySqlOptions::new().parse_url(&format!("mysql://ann:hunter2@host:7000/app?{query}"))
        };
        for same in
            ["host=host&port=7000&db=app&schema=app", "table=lockattr_lock", "socket=/x&unix_socket=%2Fx"]
        {
            assert!(read(same).is_ok(), "{same}");
        }
        for other in
            ["host=b", "port=3306", "database=b", "schema=b", "unix_socket=/x", "Socket=/x", "table=b"]
        {
            let why = read(other).unwrap_err();
            assert!(why.contains("stop all processes") && !why.contains("hunter2"), "{other}: {why}");
        }
    }

    #[test]
    fn errors_for_invalid_urls_give_advice_and_hide_the_url() {
        for url in [
            "mysql://ann:hunter2@host:port/app",
            "mysql://ann:hunter2@host/app?ssl-mode=hunter2",
            "mysql://ann:hunter2@host/app?lockattr_tabel=hunter2",
            "mysql://ann:hunter2@host/app?lockattr_table=a-hunter2",
        ] {
            let why = MySqlOptions::new().parse_url(url).unwrap_err();
            assert!(!why.contains("hunter2") && !why.contains("host:port"), "{why}");
            assert!(why.contains("mysql:") || why.contains("table") || why.contains("takes"), "{why}");
        }
    }
}
