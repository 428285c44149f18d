//! How a MySQL store is opened: URL and options.

use std::fmt;
use std::future::Future;
use std::sync::Arc;

use sqlx::mysql::{MySql, MySqlConnectOptions, MySqlPool};

use super::{MySqlStore, Shared, error, not_connected, queries, url};
use crate::error::{LockError, StoreError};
use crate::store::support::credentials::{Credentials, Giver};
use crate::store::support::scheme::normalize;
use crate::store::support::sql::{Login, Pool, Settings, Table, Target, Urgency, parameters, unknown};

const QUOTE: char = '`';

/// How a [`MySqlStore`] is opened.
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
    table: Table,
    migrate: bool,
    giver: Option<Giver>,
}

impl Default for MySqlOptions {
    fn default() -> Self {
        Self { table: Table::default(QUOTE), migrate: false, giver: None }
    }
}

impl MySqlOptions {
    /// The defaults: the table is `lockattr_lock` and must exist.
    pub fn new() -> Self {
        Self::default()
    }

    /// The name of the table, `lockattr_lock` by default. It may begin with a database and a dot; otherwise the
    /// table is in the connection's database.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] unless both names consist of letters, digits and underscores, at most 63, and begin
    /// with no digit.
    pub fn table(mut self, name: &str) -> Result<Self, LockError> {
        self.table = Table::new(name, QUOTE).map_err(|reason| LockError::Setup { reason })?;
        Ok(self)
    }

    /// Creates the table when [`connect`](Self::connect) finds none; the user needs the right to create tables. Off
    /// by default: see [`MySqlStore::migrate`].
    pub fn migrate(mut self, migrate: bool) -> Self {
        self.migrate = migrate;
        self
    }

    /// Asks `give` for user and password at each new connection, for a password that changes or a token that expires.
    ///
    /// The store makes new connections while the program runs. `give` runs on the store's background thread and must not
    /// block it; it has five seconds. If it fails, its error is part of the lock's error.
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
    pub fn open(self, options: MySqlConnectOptions) -> MySqlStore {
        self.open_with(Settings::Own(options))
    }

    fn open_with(self, settings: Settings<MySql>) -> MySqlStore {
        let login = Login::new(settings, self.giver);
        MySqlStore(Arc::new(Shared { connections: Arc::new(Pool::new(login)), table: self.table }))
    }

    /// Opens the store with the connection settings of the application's pool. It sends nothing yet.
    ///
    /// The store makes up to four connections of its own. Those of the pool belong to the application's runtime,
    /// may be in a transaction, and may all be in use by the bodies that hold the locks. New connections follow the
    /// pool's settings, also after [`set_connect_options`](sqlx::Pool::set_connect_options).
    ///
    /// The store keeps a handle of the pool. So end the pool with [`close`](sqlx::Pool::close): to drop your own handles
    /// is not enough.
    #[must_use]
    pub fn from_pool(self, pool: &MySqlPool) -> MySqlStore {
        self.open_with(Settings::Pool(pool.clone()))
    }

    /// Connects to the server that `url` names, and checks the server and the table. [`MySqlStore::connect`] has
    /// the form of the URL.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong, [`LockError::Store`] if the server or the table cannot be reached
    /// or used. The error says why, and never shows a password.
    pub async fn connect(mut self, url: &str) -> Result<MySqlStore, LockError> {
        let target = self.read(url).map_err(|reason| LockError::Setup { reason })?;
        let migrate = self.migrate;
        let store = self.open_with(Settings::Url(target));
        let place = store.0.connections.login.addresses();
        let checked = async {
            if migrate {
                store.create().await?;
            }
            store.examine().await
        };
        match checked.await {
            Ok(()) => Ok(store),
            Err(source) => Err(not_connected(&place, source)),
        }
    }

    /// Errors must not repeat any part of the URL: the password may be anywhere in it.
    pub(crate) fn read(&mut self, url: &str) -> Result<Target<MySqlConnectOptions>, String> {
        let (url, ours) = parameters(&normalize(url))?;
        for (name, value) in ours {
            match (name.as_str(), value.as_str()) {
                ("lockattr_migrate", "true") => self.migrate = true,
                ("lockattr_migrate", "false") => self.migrate = false,
                ("lockattr_table", name) => self.table = Table::new(name, QUOTE)?,
                _ => {
                    return Err(unknown(
                        "`lockattr_migrate=true` or `=false`, `lockattr_table=name`, and the driver's own, such as \
                         `ssl-mode=`",
                    ));
                }
            }
        }
        url::read(&url, &self.table)
    }
}

impl MySqlStore {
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
        let mut options = MySqlOptions::new();
        for scheme in ["mysql", "mariadb"] {
            let url = format!("{scheme}://ann:p%40ss@host:7000/app?lockattr_migrate=true&lockattr_table=a.b");
            let read = options.read(&url).unwrap().hosts.remove(0);
            assert_eq!((read.get_host(), read.get_port(), read.get_database()), ("host", 7000, Some("app")));
            assert_eq!((options.migrate, options.table.quoted()), (true, "`a`.`b`"));
        }
    }

    #[test]
    fn a_parameter_that_the_driver_ignores_names_no_other_place() {
        let read =
            |query: &str| MySqlOptions::new().read(&format!("mysql://ann:hunter2@host:7000/app?{query}"));
        for same in
            ["host=host&port=7000&db=app&schema=app", "table=lockattr_lock", "socket=/x&unix_socket=%2Fx"]
        {
            assert!(read(same).is_ok(), "{same}");
        }
        for other in
            ["host=b", "port=3306", "database=b", "schema=b", "unix_socket=/x", "Socket=/x", "table=b"]
        {
            let why = read(other).unwrap_err();
            assert!(why.contains("once no older process runs") && !why.contains("hunter2"), "{other}: {why}");
        }
    }

    #[test]
    fn wrong_urls_are_explained_and_not_shown() {
        for url in [
            "mysql://ann:hunter2@host:port/app",
            "mysql://ann:hunter2@host/app?ssl-mode=hunter2",
            "mysql://ann:hunter2@host/app?lockattr_tabel=hunter2",
            "mysql://ann:hunter2@host/app?lockattr_table=a-hunter2",
        ] {
            let why = MySqlOptions::new().read(url).unwrap_err();
            assert!(!why.contains("hunter2") && !why.contains("host:port"), "{why}");
            assert!(why.contains("mysql:") || why.contains("table") || why.contains("takes"), "{why}");
        }
    }
}
