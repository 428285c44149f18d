//! PostgreSQL servers for tests.

use lockattr::store::PostgresStore;
use sqlx::postgres::{PgConnection, PgPool, PgRow};
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Row as _};

use crate::servers::{self, Program, postgres::Postgres};
use crate::stores::settings;

/// Applies `LOCKATTR_TEST_PREPARE_AT_ONCE`, with which `ci/full.sh` repeats PostgreSQL's tests.
pub(crate) fn prepare_at_once_if_requested() {
    if std::env::var_os("LOCKATTR_TEST_PREPARE_AT_ONCE").is_some() {
        PostgresStore::prepare_at_once();
    }
}

/// A dedicated server for one test.
pub(crate) struct Server(pub(crate) servers::Server);

impl Server {
    pub(crate) fn start(settings: &[&str]) -> Self {
        prepare_at_once_if_requested();
        Self(servers::Server::start(Postgres::with(settings)).unwrap())
    }

    pub(crate) fn url(&self) -> String {
        self.0.url()
    }

    pub(crate) fn url_as(&self, user: &str, password: &str) -> String {
        format!("postgres://{user}:{password}@{}/postgres?sslmode=disable", self.0.endpoint.address())
    }

    pub(crate) async fn pool(&self) -> PgPool {
        PgPool::connect(&self.url()).await.unwrap()
    }

    /// A store whose table exists.
    pub(crate) async fn store(&self) -> PostgresStore {
        PostgresStore::connect(&format!("{}&lockattr_migrate=true", self.url())).await.unwrap()
    }

    /// A store that notifies others of its releases.
    pub(crate) async fn notifying_store(&self) -> PostgresStore {
        let url = format!("{}&lockattr_migrate=true&lockattr_notify=true", self.url());
        PostgresStore::connect(&url).await.unwrap()
    }

    /// The number of sessions whose last statement was a `LISTEN`.
    pub(crate) async fn count_listeners(&self) -> i64 {
        let rows = self.execute("select count(*) from pg_stat_activity where query like 'LISTEN %'").await;
        rows[0].get(0)
    }

    /// Runs statements as the superuser.
    pub(crate) async fn execute(&self, statements: &str) -> Vec<PgRow> {
        let mut admin = PgConnection::connect(&self.url()).await.unwrap();
        admin.fetch_all(sqlx::raw_sql(AssertSqlSafe(statements.to_owned()))).await.unwrap()
    }
}

/// The server that is shared by all tests that do not disturb it.
pub(crate) fn shared_url() -> String {
    prepare_at_once_if_requested();
    let program = || -> Box<dyn Program> {
        // The suite does not crash the server, so it need not wait for the disk.
        let profile = settings::selected(settings::POSTGRES).unwrap_or_default();
        Box::new(Postgres::with(&[profile, &["fsync=off", "max_connections=400"]].concat()))
    };
    let place = servers::Server::shared("postgres", program).unwrap();
    Postgres::default().url(place.address())
}

/// Opens a store for the conformance suite, with all features on, in its own table on the shared server. Its user has
/// only the privileges that the guide lists.
pub(crate) async fn storage(name: String) -> PostgresStore {
    storage_with(name, "&lockattr_notify=true").await
}

pub(crate) async fn storage_with(name: String, parameters: &str) -> PostgresStore {
    let admin = shared_url();
    let table: String = name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    // PostgreSQL truncates longer names. Keep the end, where the names differ.
    let table = format!("t{}", &table[table.len().saturating_sub(60)..]);
    let user = admin.replacen("postgres@", "locks@", 1);
    let url = format!("{user}{parameters}&lockattr_table={table}");
    if let Ok(store) = PostgresStore::connect(&url).await {
        return store;
    }
    let migrate = format!("{admin}&lockattr_migrate=true&lockattr_table={table}");
    PostgresStore::connect(&migrate).await.unwrap();
    let mut admin = PgConnection::connect(&admin).await.unwrap();
    // Another test may have created the user already.
    admin.execute("create role locks login").await.ok();
    let grant = format!("grant select, insert, update, delete on {table} to locks");
    admin.execute(AssertSqlSafe(grant)).await.unwrap();
    PostgresStore::connect(&url).await.unwrap()
}
