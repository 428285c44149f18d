//! The MySQL store, also for MariaDB: one row per key, in a table of the application's database.
//!
//! Invariant: one statement makes the whole change of a verb, in a transaction of its own. The other statements of
//! its message only read, or create a free record, which means the same as no record.

mod audit;
mod error;
mod options;
mod pin;
mod queries;
mod records;
mod url;

use std::sync::Arc;
use std::time::Duration;

use sqlx::Row as _;
use sqlx::mysql::{MySql, MySqlPool, MySqlRow};

pub use self::options::MySqlOptions;
use crate::error::{LockError, Step, StoreError};
use crate::lease::{
    Acquired, AcquiredMany, FencingToken, Forced, Lease, Record, Released, Renewed, Reopened,
};
use crate::store::adapter::cas::{self, Records as _};
use crate::store::adapter::waitlist;
use crate::store::contract::{Audit, Feature, Store, WaitlistRequest, WaitlistStatus};
use crate::store::rules::ops::{Force, Reopen};
use crate::store::support::sql::{Failed, Pool, Row, Table, Urgency};

/// A store that keeps locks in a MySQL or MariaDB table.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::{Locker, store::MySqlStore};
///
/// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
/// let store = MySqlStore::connect("mysql://app:password@db.internal/app").await?;
/// let locker = Locker::new(store);
/// # Ok(())
/// # }
/// ```
///
/// To reuse the settings of an sqlx or `SeaORM` pool, call [`from_pool`](Self::from_pool). Clones share their
/// connections. See the [guide] for server requirements and permissions.
///
/// [guide]: https://docs.rs/lockattr/latest/lockattr/guide/stores/mysql/index.html
#[derive(Clone, Debug)]
pub struct MySqlStore(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    connections: Arc<Pool<MySql>>,
    table: Table,
}

impl MySqlStore {
    /// Connects with the default [`MySqlOptions`], and checks the server and the lock table.
    ///
    /// The URL is `mysql://user:password@host:3306/database`, or
    /// `mysql://user@localhost/database?socket=/run/mysqld/mysqld.sock` for a Unix socket. The parameters
    /// `lockattr_migrate` and `lockattr_table` set the corresponding options. TLS requires the `mysql-tls` feature,
    /// and so does `caching_sha2_password`, the default authentication since MySQL 8.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is invalid. [`LockError::Store`] if the server is unreachable, rejects the
    /// login or is a replica, or if the table is missing, inaccessible or incompatible. Errors never contain the
    /// password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        MySqlOptions::new().connect(url).await
    }

    /// Creates a store with a pool's connection settings and the default [`MySqlOptions`]. It connects lazily, so
    /// problems surface on the first request. Call [`check`](Self::check) to verify the table's engine.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// use lockattr::{Locker, store::MySqlStore};
    ///
    /// let pool = sqlx::MySqlPool::connect("mysql://app:password@db.internal/app").await?;
    /// let store = MySqlStore::from_pool(&pool);
    /// store.check().await?;
    /// let locker = Locker::new(store);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn from_pool(pool: &MySqlPool) -> Self {
        MySqlOptions::new().from_pool(pool)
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
            self.examine().await
        };
        made.await.map_err(|source| not_connected(self.0.table.plain(), source))
    }

    /// Checks that the server accepts writes and has a compatible lock table.
    ///
    /// # Errors
    ///
    /// [`LockError::Store`] if the server is unreachable or read-only, or if the table is missing or has the wrong
    /// columns or engine.
    pub async fn check(&self) -> Result<(), LockError> {
        self.examine().await.map_err(|source| not_connected(self.0.table.plain(), source))
    }

    /// Returns the `CREATE TABLE` statement, for use in your own migrations.
    #[must_use]
    pub fn ddl(&self) -> String {
        queries::ddl(&self.0.table)
    }

    async fn ask(&self, urgency: Urgency, text: String) -> Result<Vec<MySqlRow>, Failed> {
        self.0.connections.ask(urgency, text).await
    }

    async fn run(&self, urgency: Urgency, text: String) -> Result<Vec<MySqlRow>, StoreError> {
        self.ask(urgency, text).await.map_err(|failed| error::of_request(failed, &self.0.table))
    }

    async fn examine(&self) -> Result<(), StoreError> {
        self.0.table.show();
        let rows = match self.ask(Urgency::InLine, queries::server(&self.0.table)).await {
            Err(failed) if error::is_forbidden(&failed) => {
                tracing::warn!("cannot check the MySQL lock table's engine; make sure that it is InnoDB");
                return self.run(Urgency::InLine, queries::check(&self.0.table)).await.map(drop);
            }
            rows => rows.map_err(|failed| error::of_request(failed, &self.0.table))?,
        };
        let row = rows.first().ok_or_else(unexpected)?;
        let product: &str = row.try_get("product").map_err(unreadable)?;
        if product.contains("TiDB") {
            return Err(StoreError::refused("TiDB is not supported; use another store").not_retryable());
        }
        let is_read_only: &str = row.try_get("is_read_only").map_err(unreadable)?;
        if !matches!(is_read_only, "0" | "OFF") {
            return Err(StoreError::refused(error::READ_ONLY));
        }
        self.run(Urgency::InLine, queries::check(&self.0.table)).await?;
        let engine: Option<&str> = row.try_get("engine").map_err(unreadable)?;
        match engine {
            Some(engine) if engine.eq_ignore_ascii_case("InnoDB") => Ok(()),
            engine => Err(StoreError::refused(format!(
                "`{}` is not an InnoDB table ({}) and may lose locks; run `alter table {} engine = \
                 InnoDB`",
                self.0.table.plain(),
                engine.unwrap_or("a view"),
                self.0.table.quoted(),
            ))
            .not_retryable()),
        }
    }
}

fn not_connected(place: &str, source: StoreError) -> LockError {
    LockError::of_store(place, Step::Connect, "mysql", source)
}

fn unexpected() -> StoreError {
    StoreError::unknown("unexpected response from the MySQL server")
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unreadable(error: sqlx::Error) -> StoreError {
    StoreError::unknown(format!("cannot decode the MySQL server's response: {error}"))
}

/// The number in the last row, which says what the earlier statements of the message have done.
fn done(rows: &[MySqlRow], column: &str) -> Result<i64, StoreError> {
    rows.last().ok_or_else(unexpected)?.try_get(column).map_err(unreadable)
}

impl Store for MySqlStore {
    fn name(&self) -> &'static str {
        "mysql"
    }

    fn location(&self) -> Option<String> {
        let (login, table) = (&self.0.connections.login, self.0.table.plain());
        let options = login.hosts().pop()?;
        let (database, table) =
            table.split_once('.').unwrap_or((options.get_database().unwrap_or_default(), table));
        Some(format!("mysql://{}/{database} (table {table})", login.addresses()))
    }

    fn supports(&self, feature: Feature) -> bool {
        feature.is_of_records()
    }

    fn offsets_windows(&self) -> bool {
        true
    }

    async fn acquire(&self, lease: &Lease) -> Result<Acquired, StoreError> {
        cas::acquire(&(self, Urgency::Acquire(lease.owner)), lease).await
    }

    async fn acquire_many(&self, leases: &[Lease]) -> Result<AcquiredMany, StoreError> {
        cas::acquire_one_by_one(self, &(self, Urgency::InLine), leases).await
    }

    fn has_waitlist(&self) -> bool {
        true
    }

    async fn waitlist(&self, lease: &Lease, request: WaitlistRequest) -> Result<WaitlistStatus, StoreError> {
        let reads = [&*lease.key, &waitlist::key_of(&lease.key)].map(|key| records::read(&self.0.table, key));
        let rows = self.run(Urgency::InLine, reads.join("; ")).await?;
        let seen = rows.iter().map(|row| Row::read(row).map(records::seen)).collect::<Result<_, _>>()?;
        waitlist::update(&(self, Urgency::InLine), lease, request, seen).await
    }

    async fn renew(&self, lease: &Lease) -> Result<Renewed, StoreError> {
        cas::renew(&(self, Urgency::First), lease).await
    }

    async fn release(&self, lease: &Lease, keep: Option<Duration>) -> Result<Released, StoreError> {
        cas::release(&(self, Urgency::Release(lease.owner)), lease, keep).await
    }

    async fn inspect(&self, key: &str) -> Result<Option<Record>, StoreError> {
        let seen = (self, Urgency::InLine).read(key).await?;
        Ok(seen.version.then(|| seen.record.shown(key.into(), seen.at)))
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
        let rows = self.run(Urgency::InLine, queries::idle(&self.0.table, retention, limit)).await?;
        let keys: Result<Vec<String>, _> = rows.iter().map(|row| row.try_get("lock_key")).collect();
        let keys = keys.map_err(unreadable)?;
        if keys.is_empty() {
            return Ok(0);
        }
        let rows = self.run(Urgency::InLine, queries::collect(&self.0.table, retention, &keys)).await?;
        Ok(usize::try_from(done(&rows, "removed")?).unwrap_or_default())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let login = &self.0.connections.login;
        match self.ask(Urgency::InLine, queries::AUDIT.to_owned()).await {
            Ok(rows) => Ok(login.audit(audit::Server::read(&rows)?.audit())),
            Err(failed) if error::is_forbidden(&failed) => Ok(login.audit(audit::forbidden())),
            Err(failed) => Err(error::of_request(failed, &self.0.table)),
        }
    }
}
