//! SeaORM with lockattr: a bank transfer, written in two ways.
//!
//! - [`open`]: creates a locker from an existing `DatabaseConnection`.
//! - [`business`]: acquires the lock before the transaction begins. **Prefer this.**
//! - [`hooks`]: the same, for rows that `before_save` has to lock because many places save them.
//! - [`account`]: the entity and its hook.
#![forbid(unsafe_code)]

pub mod account;
pub mod business;
pub mod hooks;

use lockattr::Locker;
use lockattr::store::{PostgresStore, SqliteStore};
use sea_orm::{
    ConnectionTrait, Database, DatabaseConnection, DatabaseTransaction, DbBackend, DbErr, Schema,
    SqliteTransactionMode, TransactionOptions, TransactionTrait,
};

/// Any other failure.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The result of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The money was moved.
    Moved,
    /// The payer does not have enough money.
    NotEnough,
    /// Payer and payee are the same account, so there is nothing to move.
    SameAccount,
}

/// A database, and the locks of its accounts.
#[derive(Clone, Debug)]
pub struct Bank {
    /// The database of the accounts.
    pub db: DatabaseConnection,
    /// The locks of the accounts.
    pub locker: Locker,
    /// The store of the locks, for `pin`. `None` on SQLite.
    pub postgres: Option<PostgresStore>,
}

/// Connects, and creates the table of the accounts if it is missing.
///
/// # Errors
///
/// When the database or the store of the locks fails.
pub async fn open(url: &str) -> Result<Bank, Error> {
    let db = Database::connect(url).await?;
    let make = Schema::new(db.get_database_backend())
        .create_table_from_entity(account::Entity)
        .if_not_exists()
        .to_owned();
    db.execute(&make).await?;
    if db.get_database_backend() == DbBackend::Postgres {
        let store = PostgresStore::from_pool(db.get_postgres_connection_pool());
        store.migrate().await?;
        Ok(Bank { db, locker: Locker::new(store.clone()), postgres: Some(store) })
    } else {
        let locker = Locker::new(SqliteStore::beside(db.get_sqlite_connection_pool()).await?);
        Ok(Bank { db, locker, postgres: None })
    }
}

impl Bank {
    /// Begins a transaction.
    ///
    /// # Errors
    ///
    /// When the database fails.
    pub async fn begin(&self) -> Result<DatabaseTransaction, DbErr> {
        // Otherwise SQLite takes its write lock only at the first write, when the rows that were read may be stale.
        let sqlite_transaction_mode = Some(SqliteTransactionMode::Immediate);
        self.db.begin_with_options(TransactionOptions { sqlite_transaction_mode, ..Default::default() }).await
    }
}
