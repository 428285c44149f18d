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

/// Keeps leases in a table of a MySQL or MariaDB database, for all processes that reach the same primary.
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
/// If the application has a pool of sqlx or `SeaORM`, use [`MySqlStore::from_pool(&pool)`](Self::from_pool).
/// Clones share their connections. The [guide] says what the server must be, which rights the user needs, and what was
/// tested.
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
    /// Connects to the server that `url` names, and checks it and its table, with the default [`MySqlOptions`].
    ///
    /// The form is `mysql://user:password@host:3306/database` or `mariadb://…`, and for a socket on this machine
    /// `mysql://user@localhost/database?socket=/run/mysqld/mysqld.sock`. After the `?`, `lockattr_migrate=true` is
    /// [`MySqlOptions::migrate`], `lockattr_table=name` is [`MySqlOptions::table`], and `ssl-mode=` is MySQL's own.
    /// TLS needs the Cargo feature `mysql-tls`. So do users whose password is checked by `caching_sha2_password`, the
    /// default of MySQL 8.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`] if the URL is wrong. [`LockError::Store`] if the server cannot be reached or used:
    /// nothing listens, the password is wrong, a right is missing, the database does not exist, the server is a
    /// read-only replica, or the table is missing or has another shape or engine. Neither error shows a password.
    pub async fn connect(url: &str) -> Result<Self, LockError> {
        MySqlOptions::new().connect(url).await
    }

    /// Opens a store with the connection settings of the application's pool, and the default [`MySqlOptions`]. It
    /// sends nothing yet, so a problem with the server or the table shows with the first request. A wrong engine of
    /// the table does not show there; [`check`](Self::check) finds it.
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

    /// Creates the table if there is none. An existing table stays as it is.
    ///
    /// # Errors
    ///
    /// [`LockError::Store`] if the server cannot be reached, the user may not create tables, or a table of that name
    /// has another shape or engine.
    pub async fn migrate(&self) -> Result<(), LockError> {
        let made = async {
            self.create().await?;
            self.examine().await
        };
        made.await.map_err(|source| not_connected(self.0.table.plain(), source))
    }

    /// Checks that the server takes writes, and that the table exists and is one of this store.
    ///
    /// # Errors
    ///
    /// [`LockError::Store`] if the server cannot be reached or is read-only, or if the table is missing or has
    /// another shape or engine.
    pub async fn check(&self) -> Result<(), LockError> {
        self.examine().await.map_err(|source| not_connected(self.0.table.plain(), source))
    }

    /// The statement that creates the table, for a migration of your own.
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
            return Err(StoreError::refused(
                "the server is TiDB, which speaks MySQL's protocol, but lacks what the locks need; use another store",
            ).not_retryable());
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
                "the table `{}` has the engine {}, which may lose grants; \
                 `alter table {} engine = InnoDB` gives it one that keeps them",
                self.0.table.plain(),
                engine.unwrap_or("of a view"),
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
    StoreError::unknown("the MySQL server's answer does not fit the statement")
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unreadable(error: sqlx::Error) -> StoreError {
    StoreError::unknown(format!("the MySQL server's answer cannot be read: {error}"))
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
