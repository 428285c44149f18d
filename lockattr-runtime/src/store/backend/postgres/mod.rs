//! The PostgreSQL store: one row per key, in a table of the application's database.
//!
//! Invariant: a verb is one transaction in one message, and so one atomic step that no proxy can tear apart.

mod audit;
mod codec;
mod error;
mod options;
mod pin;
mod queries;
mod records;
mod url;
mod watch;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sqlx::Row as _;
use sqlx::postgres::{PgPool, PgRow, Postgres};
use tracing::warn;

use self::codec::{unexpected, unreadable};
pub use self::options::PostgresOptions;
use crate::error::{LockError, Step, StoreError};
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Record, Released, Renewed, Reopened,
};
use crate::store::adapter::{cas, waitlist};
use crate::store::contract::{Audit, Feature, Store, WaitlistRequest, WaitlistStatus, Watch};
use crate::store::rules::ops::{Force, Reopen};
use crate::store::support::listener::Listener;
use crate::store::support::sql::{Failed, Pool, Row, Table, Urgency};

/// The oldest version that the statements allow, as `server_version_num`.
const OLDEST: i64 = 110_000;
/// Programs with PostgreSQL's protocol that lack what the statements need, by a word of their `version()`.
const OTHERS: [(&str, &str); 3] =
    [("CockroachDB", "CockroachDB"), ("-YB-", "YugabyteDB"), ("Redshift", "Amazon Redshift")];

/// A store that keeps locks in a table on PostgreSQL 11 or later.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{Locker, store::PostgresStore};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let store = PostgresStore::connect("postgres://app:password@db.internal/app").await?;
/// let locker = Locker::new(store);
/// # Ok(())
/// # }
/// ```
///
/// To reuse the settings of an sqlx or `SeaORM` pool, call [`from_pool`](Self::from_pool). Clones share their
/// connections. See the [guide] for server requirements and permissions.
///
/// [guide]: https://docs.rs/lockattr/latest/lockattr/guide/stores/postgres/index.html
#[derive(Clone, Debug)]
pub struct PostgresStore(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    connections: Arc<Pool<Postgres>>,
    table: Table,
    /// The schema of an unqualified table, once it has been checked.
    schema: OnceLock<String>,
    notifies: bool,
    listener: Listener,
}

impl PostgresStore {
    /// Connects with the default [`PostgresOptions`], and checks the server and the lock table.
    ///
    /// The URL is `postgres://user:password@host:5432/database`, or
    /// `postgres:///database?host=/run/postgresql&user=name` for a Unix socket. Separate several hosts with commas.
    /// Missing parts come from libpq's environment variables. The parameters `lockattr_migrate`, `lockattr_notify`
    /// and `lockattr_table` set the corresponding options. TLS requires the `postgres-tls` feature.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is invalid. [`LockError::Store`] if the server is unreachable, rejects the
    /// login or is a replica, or if the table is missing, inaccessible or incompatible. Errors never contain the
    /// password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        PostgresOptions::new().connect(url).await
    }

    /// Creates a store with a pool's connection settings and the default [`PostgresOptions`]. It connects lazily, so
    /// problems surface on the first request.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use lockattr::{Locker, store::PostgresStore};
    ///
    /// let pool = sqlx::PgPool::connect("postgres://app:password@db.internal/app").await?;
    /// let locker = Locker::new(PostgresStore::from_pool(&pool));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn from_pool(pool: &PgPool) -> Self {
        PostgresOptions::new().from_pool(pool)
    }

    /// Creates the lock table if it does not exist.
    ///
    /// # Errors
    ///
    /// [`LockError::Store`] if the server is unreachable, the user may not create tables, or an existing table is
    /// incompatible.
    pub async fn migrate(&self) -> Result<(), LockError> {
        let made = async {
            self.create().await?;
            self.check().await
        };
        made.await
            .map_err(|source| LockError::of_store(self.0.table.plain(), Step::Connect, "postgres", source))
    }

    /// Returns the `CREATE TABLE` statement, for use in your own migrations.
    #[must_use]
    pub fn ddl(&self) -> String {
        queries::ddl(&self.0.table)
    }

    async fn ask(&self, urgency: Urgency, text: String) -> Result<Vec<PgRow>, Failed> {
        self.0.connections.ask(urgency, text).await
    }

    async fn run(&self, urgency: Urgency, text: String) -> Result<Vec<PgRow>, StoreError> {
        match self.ask(urgency, text).await {
            Ok(rows) => Ok(rows),
            Err(failed) => Err(self.explain(failed).await),
        }
    }

    async fn explain(&self, failed: Failed) -> StoreError {
        let is_read_only = error::is_read_only(&failed);
        let error = error::of_request(failed, &self.0.table);
        if !is_read_only {
            return error;
        }
        // The connection that said so is closed, and a new one leads to the server that is the primary now.
        let text = format!("{}; {}", queries::SERVER, queries::READ_ONLY_SOURCE);
        let server = self.ask(Urgency::First, text).await.ok();
        let is = |column| server.iter().flatten().find_map(|row| row.try_get::<bool, _>(column).ok());
        match (is("is_standby"), is("is_read_only"), is("is_of_user")) {
            (Some(false), Some(true), Some(true)) => error::of_read_only_user(),
            (Some(false), Some(true), Some(false)) => error::of_read_only_primary(),
            _ => error,
        }
    }

    /// Runs a query that locking does not depend on. Returns `None` if the server rejects it.
    async fn diagnose(&self, text: String) -> Result<Option<PgRow>, StoreError> {
        match self.ask(Urgency::InLine, text).await {
            Ok(mut rows) => rows.pop().ok_or_else(unexpected).map(Some),
            Err(failed) if error::is_forbidden(&failed) => Ok(None),
            Err(failed) => Err(self.explain(failed).await),
        }
    }

    async fn check(&self) -> Result<(), StoreError> {
        let table = &self.0.table;
        table.show();
        self.check_server().await?;
        self.run(Urgency::InLine, queries::check(table)).await?;
        if !table.plain().contains('.')
            && let Some(row) = self.diagnose(queries::schema(table)).await?
        {
            self.0.schema.set(row.try_get("schema").map_err(unreadable)?).ok();
        }
        Ok(())
    }

    async fn check_server(&self) -> Result<(), StoreError> {
        let row = self.diagnose(queries::PRODUCT.to_owned()).await?;
        let product: &str = row.as_ref().map_or(Ok(""), |row| row.try_get("product")).map_err(unreadable)?;
        if let Some((_, name)) = OTHERS.iter().find(|(word, _)| product.contains(word)) {
            return Err(
                StoreError::refused(format!("{name} is not supported; use another store")).not_retryable()
            );
        }
        let Some(row) = self.diagnose(queries::SERVER.to_owned()).await? else { return Ok(()) };
        if row.try_get("is_standby").map_err(unreadable)? {
            return Err(StoreError::refused(
                "the PostgreSQL server is a read-only standby; connect to the primary, or list all hosts \
                 in the URL",
            ));
        }
        if row.try_get::<i64, _>("version").map_err(unreadable)? < OLDEST {
            return Err(StoreError::refused(
                "the PostgreSQL server is too old; upgrade to version 11 or later",
            )
            .not_retryable());
        }
        if row.try_get("is_read_only").map_err(unreadable)? {
            warn!("the PostgreSQL role is read-only, so locks can be listed but not acquired");
        }
        Ok(())
    }
}

impl Store for PostgresStore {
    fn name(&self) -> &'static str {
        "postgres"
    }

    fn location(&self) -> Option<String> {
        let login = &self.0.connections.login;
        let options = login.hosts().pop()?;
        let database = options.get_database().unwrap_or(options.get_username());
        let schema = self.0.schema.get().map_or(String::new(), |schema| format!("{schema}."));
        Some(format!("postgres://{}/{database} (table {schema}{})", login.addresses(), self.0.table.plain()))
    }

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::AtomicMany => true,
            Feature::Watch => self.0.notifies,
            _ => feature.is_of_records(),
        }
    }

    fn offsets_windows(&self) -> bool {
        true
    }

    async fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        cas::acquire(&(self, Urgency::Acquire(lease.owner)), lease).await
    }

    fn has_waitlist(&self) -> bool {
        true
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        let seen = self.look(Urgency::InLine, &[&lease.key, &waitlist::key_of(&lease.key)]).await?;
        waitlist::update(&(self, Urgency::InLine), lease, request, seen).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        cas::renew(&(self, Urgency::First), lease).await
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        cas::release(&(self, Urgency::Release(lease.owner)), lease, keep).await
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        self.acquire_all(leases).await
    }

    async fn release_many(
        &self,
        leases: &[Lease],
        keep: Option<Duration>,
    ) -> Result<Vec<Released>, StoreError> {
        self.release_all(leases, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        let seen = self.look(Urgency::InLine, &[key]).await?.pop().ok_or_else(unexpected)?;
        Ok(seen.version.is_some().then(|| seen.record.shown(key.into(), seen.at)))
    }

    async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Record>, StoreError> {
        let rows = self.run(Urgency::InLine, queries::page(&self.0.table, prefix, after, limit)).await?;
        rows.iter().map(|row| Row::read(row).map(Row::into_record)).collect()
    }

    async fn force_release(&self, key: &str, token: FencingToken) -> Result<Forced, StoreError> {
        cas::step(&(self, Urgency::InLine), key, Force(&key.into(), token)).await
    }

    async fn reopen(&self, key: &str, token: FencingToken) -> Result<Reopened, StoreError> {
        cas::step(&(self, Urgency::InLine), key, Reopen(token)).await
    }

    async fn collect(&self, retention: Duration, limit: usize) -> Result<usize, StoreError> {
        Ok(self.run(Urgency::InLine, queries::collect(&self.0.table, retention, limit)).await?.len())
    }

    fn watch(&self) -> Option<Watch> {
        if !self.0.notifies || self.0.connections.is_forked() {
            return None;
        }
        let (connections, table) = (Arc::clone(&self.0.connections), self.0.table.clone());
        self.0.listener.watch(move |hints| watch::listen(Arc::clone(&connections), table.clone(), hints))
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let login = &self.0.connections.login;
        for replicas in [queries::REPLICAS, "null::bigint"] {
            if let Some(row) = self.diagnose(queries::audit(&self.0.table, replicas)).await? {
                return Ok(login.audit(audit::audit(&row)?));
            }
        }
        // A missing lock table causes the same errors.
        self.run(Urgency::InLine, queries::check(&self.0.table)).await?;
        Ok(login.audit(audit::forbidden()))
    }
}
