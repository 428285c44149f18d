//! The MySQL store, also for MariaDB: one row per key, in a table of the application's database.
//!
//! Invariant: a request makes its whole change in one statement, which is its own transaction. The request's other
//! statements only read, or create a free record, which is equivalent to no record.

mod audit;
mod connection;
mod error;
mod options;
mod pin;
mod queries;
mod records;
mod url;

use std::sync::atomic::AtomicBool;

use sqlx::Row as _;
use sqlx::mysql::{MySql, MySqlPool, MySqlRow};

pub use self::options::MySqlOptions;
use crate::error::{LockError, StoreError};
use crate::store::contract::Store;
use crate::store::support::sql::{SqlDriver as _, SqlStore};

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
/// Under load, the store combines the requests of several calls into batches. That needs MySQL 8.0 or MariaDB 10.6.
///
/// [guide]: https://docs.rs/lockattr/latest/lockattr/guide/stores/mysql/index.html
#[derive(Clone, Debug)]
pub struct MySqlStore(SqlStore<MySql>);

#[derive(Debug, Default)]
pub(crate) struct MySqlState {
    /// Whether the last batch found that its server is a Galera node.
    is_galera: AtomicBool,
}

impl MySqlStore {
    /// Connects with the default [`MySqlOptions`], and checks the server and the lock table.
    ///
    /// The URL is `mysql://user:password@host:3306/database`, or
    /// `mysql://user@localhost/database?socket=/run/mysqld/mysqld.sock` for a Unix socket. The parameters
    /// `lockattr_migrate`, `lockattr_connections` and `lockattr_table` set the corresponding options.
    /// TLS requires the `mysql-tls` feature,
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
        self.0.migrate_if_requested_and_check(true, self.0.table.unquoted()).await
    }

    /// Checks that the server accepts writes and has a compatible lock table.
    ///
    /// # Errors
    ///
    /// [`LockError::Store`] if the server is unreachable or read-only, or if the table is missing or has the wrong
    /// columns or engine.
    pub async fn check(&self) -> Result<(), LockError> {
        self.0.migrate_if_requested_and_check(false, self.0.table.unquoted()).await
    }

    /// Returns the `CREATE TABLE` statement, for use in your own migrations.
    #[must_use]
    pub fn ddl(&self) -> String {
        queries::create_table_sql(&self.0.table)
    }
}

#[deny(clippy::missing_trait_methods)]
impl Store for MySqlStore {
    crate::__forward_store!(0: *);
}

/// Reads an integer from the last row, which reports the result of the request's earlier statements.
fn last_row_i64(rows: &[MySqlRow], column: &str) -> Result<i64, StoreError> {
    rows.last()
        .ok_or_else(MySql::unexpected_response_error)?
        .try_get(column)
        .map_err(MySql::undecodable_response_error)
}
