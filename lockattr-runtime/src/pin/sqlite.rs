//! Pinning in SQLite, which takes the write lock of the file that contains the lock's rows.

use sqlx::sqlite::SqliteTransaction;

use super::transaction::{self, PinTransaction, Transaction};
use crate::error::LockError;
use crate::held::Held;
use crate::store::backend::sqlite::SqliteStore;

impl PinTransaction for SqliteTransaction<'_> {}

impl Transaction for SqliteTransaction<'_> {
    async fn pin_lock(&mut self, held: &Held) -> Result<(), LockError> {
        transaction::pin_through_own_store::<SqliteStore>("sqlite", held, self).await
    }
}

impl SqliteStore {
    /// Pins the lock to `transaction`, so that no other holder can acquire it before the transaction ends.
    ///
    /// This verifies the lease's owner and expiry, then blocks writes to the lock file. See [`Held::pin`] for
    /// lease expiry while pinned and for cancel safety.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, store::SqliteStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let directory = std::env::temp_dir().join(format!("lockattr-pin-{}", std::process::id()));
    /// # std::fs::create_dir_all(&directory)?;
    /// # let options = sqlx::sqlite::SqliteConnectOptions::new().filename(directory.join("app.db")).create_if_missing(true);
    /// # let pool = sqlx::SqlitePool::connect_with(options).await?;
    /// # sqlx::query("create table account (id integer primary key, cents integer)").execute(&pool).await?;
    /// let store = SqliteStore::open(directory.join("locks.db")).await?;
    /// let locker = Locker::new(store.clone());
    ///
    /// let guard = locker.lock("account:7").acquire().await?;
    /// let mut transaction = pool.begin_with("begin immediate").await?;
    /// sqlx::query("update account set cents = cents - 100 where id = 7").execute(&mut *transaction).await?;
    /// store.pin(&guard.held(), &mut transaction).await?;
    /// transaction.commit().await?;
    /// guard.release().await?;
    /// # pool.close().await;
    /// # drop(locker);
    /// # std::fs::remove_dir_all(&directory)?;
    /// # Ok(()) }
    /// ```
    ///
    /// **Commit immediately.** Until the transaction ends, no lock in the file can be acquired, renewed or
    /// released; those operations are retried. `begin immediate` on a connection with the lock file attached
    /// blocks them too.
    ///
    /// The transaction may be on any database on the same machine. The first pin attaches the lock file to
    /// the connection permanently, unless it is already attached or is the main database. SQLite commits
    /// databases in order, so the protected data must be in the main database or in one attached before the
    /// lock file. As usual, use `begin immediate` if you read before writing.
    ///
    /// # Errors
    ///
    /// Roll back after any error.
    ///
    /// - [`LockError::Lost`] if the lock is no longer held.
    /// - [`LockError::NotPinned`] if the lock is shared, or is in another file or kind of store.
    /// - [`LockError::Store`] if the lock file is unusable or stays locked beyond the connection's
    ///   `busy_timeout`.
    pub async fn pin(&self, held: &Held, transaction: &mut SqliteTransaction<'_>) -> Result<(), LockError> {
        super::pin(self, held, transaction).await
    }
}
