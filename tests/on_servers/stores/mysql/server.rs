//! MariaDB servers for tests.

use lockattr::store::MySqlStore;
use sqlx::mysql::{MySqlConnection, MySqlPool, MySqlRow};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Row as _};
use tokio::task::JoinSet;

use crate::servers::mariadb::{self, MariaDb};
use crate::servers::{self, Program};
use crate::stores::common::{lease, must_acquire};
use crate::stores::settings;

/// The URL of a database in which tests may create tables and leave them. With this, the conformance suite can run on
/// a real MySQL, for example.
const URL_ENV: &str = "LOCKATTR_TEST_MYSQL_URL";

/// A dedicated server for one test.
pub(crate) struct Server(pub(crate) servers::Server);

impl Server {
    pub(crate) fn start(settings: &[&str]) -> Self {
        Self(servers::Server::start(MariaDb::with(settings)).unwrap())
    }

    pub(crate) fn url(&self) -> String {
        self.0.url()
    }

    pub(crate) fn url_as(&self, user: &str, password: &str) -> String {
        // MySQL checks a password only over TLS, and generates its own certificate.
        let mode = if mariadb::is_mysql() { "required" } else { "disabled" };
        format!("mariadb://{user}:{password}@{}/app?ssl-mode={mode}", self.0.endpoint.address())
    }

    pub(crate) async fn pool(&self) -> MySqlPool {
        MySqlPool::connect(&self.url()).await.unwrap()
    }

    /// A store whose table exists.
    pub(crate) async fn store(&self) -> MySqlStore {
        MySqlStore::connect(&format!("{}&lockattr_migrate=true", self.url())).await.unwrap()
    }

    /// A connection as the superuser.
    pub(crate) async fn connection(&self) -> MySqlConnection {
        MySqlConnection::connect(&self.url()).await.unwrap()
    }

    /// Runs statements as the superuser.
    pub(crate) async fn execute(&self, statements: &str) -> Vec<MySqlRow> {
        let statements = sqlx::raw_sql(AssertSqlSafe(statements.to_owned()));
        self.connection().await.fetch_all(statements).await.unwrap()
    }

    /// Makes a new store batch its requests, and returns the batched updates in a column of the query `log`.
    pub(crate) async fn batched_updates(&self, log: &str, column: &str) -> Vec<String> {
        let store = self.store().await;
        for round in 0..2 {
            let mut tasks = JoinSet::new();
            for key in 0..200 {
                let store = store.clone();
                tasks.spawn(async move { must_acquire(&store, &lease(&format!("{round}:{key}"))).await });
            }
            tasks.join_all().await;
        }
        // The general log has whole messages.
        let messages: Vec<String> = self.execute(log).await.iter().map(|row| row.get(column)).collect();
        let mut updates: Vec<_> =
            messages.iter().flat_map(|text| text.split("; ")).map(str::to_owned).collect();
        updates.retain(|statement| statement.contains("where @lockattr_ready"));
        assert!(!updates.is_empty(), "no request was batched");
        updates
    }

    /// Kills the connections of `user`.
    pub(crate) async fn disconnect(&self, user: &str) {
        let connections =
            format!("select cast(id as char) from information_schema.processlist where user = '{user}'");
        for connection in self.execute(&connections).await {
            let end = format!("kill {}", connection.get::<String, _>(0));
            // It may have closed already.
            self.connection().await.execute(AssertSqlSafe(end)).await.ok();
        }
    }
}

/// The server that is shared by all tests that do not disturb it.
pub(crate) fn shared_url() -> String {
    std::env::var(URL_ENV).unwrap_or_else(|_| {
        let program = || -> Box<dyn Program> {
            // The suite does not crash the server, so it need not wait for the disk.
            let profile = settings::selected(settings::MARIADB).unwrap_or_default();
            Box::new(MariaDb::with(
                &[profile, &["innodb-flush-log-at-trx-commit=0", "max-connections=400"]].concat(),
            ))
        };
        let place = servers::Server::shared("mariadb", program).unwrap();
        MariaDb::default().url(place.address())
    })
}

/// Opens a store for the conformance suite, in its own table on the shared server. Unless that server is external, the
/// user has only the privileges that the guide lists.
pub(crate) async fn storage(name: String) -> MySqlStore {
    let admin = shared_url();
    let table: String = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    // The server rejects longer names. Keep the end, where the names differ.
    let table = format!("t{}", &table[table.len().saturating_sub(60)..]);
    let more = if admin.contains('?') { '&' } else { '?' };
    let migrate = format!("{admin}{more}lockattr_migrate=true&lockattr_table={table}");
    if std::env::var_os(URL_ENV).is_some() {
        return MySqlStore::connect(&migrate).await.unwrap();
    }
    let url = format!("{}{more}lockattr_table={table}", admin.replacen("root@", "locks@", 1));
    if let Ok(store) = MySqlStore::connect(&url).await {
        return store;
    }
    MySqlStore::connect(&migrate).await.unwrap();
    let mut admin = MySqlConnection::connect(&admin).await.unwrap();
    admin.execute("create user if not exists locks").await.unwrap();
    let grant = format!("grant select, insert, update, delete on app.{table} to locks");
    admin.execute(AssertSqlSafe(grant)).await.unwrap();
    MySqlStore::connect(&url).await.unwrap()
}
