//! Pinning in MySQL and MariaDB, which locks the lock's rows in share mode.

use sqlx::mysql::MySqlTransaction;

use super::transaction::{self, PinTransaction, Transaction};
use crate::error::LockError;
use crate::held::Held;
use crate::store::backend::mysql::MySqlStore;

impl PinTransaction for MySqlTransaction<'_> {}

impl Transaction for MySqlTransaction<'_> {
    async fn pin_lock(&mut self, held: &Held) -> Result<(), LockError> {
        transaction::pin_through_own_store::<MySqlStore>("mysql", held, self).await
    }
}

impl MySqlStore {
    /// Pins the lock to `transaction`, so that no other holder can acquire it before the transaction ends.
    ///
    /// This verifies the lease's owner and expiry on the server, then locks its row. See [`Held::pin`] for
    /// lease expiry while pinned and for cancel safety.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, store::MySqlStore};
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let pool = sqlx::MySqlPool::connect("mysql://app:password@db.internal/app").await?;
    /// let store = MySqlStore::from_pool(&pool);
    /// let locker = Locker::new(store.clone());
    ///
    /// let guard = locker.lock("account:7").acquire().await?;
    /// let mut transaction = pool.begin().await?;
    /// sqlx::query("update account set cents = cents - 100 where id = 7").execute(&mut *transaction).await?;
    /// store.pin(&guard.held(), &mut transaction).await?;
    /// transaction.commit().await?;
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// **Pin last and commit immediately**, because a pin blocks renewal.
    ///
    /// The transaction may come from any pool, but must use the store's server and database, with the same
    /// privileges on the lock table.
    ///
    /// Any isolation level works, except on MariaDB with `innodb_snapshot_isolation`: under `repeatable read`
    /// or `serializable`, pinning fails if the lease was renewed after the transaction's first statement.
    /// MySQL 5.7 always waits for locked rows, so a long pin there also delays the renewal of other locks.
    ///
    /// # Errors
    ///
    /// Same as [`Held::pin`]. Roll back after any error.
    pub async fn pin(&self, held: &Held, transaction: &mut MySqlTransaction<'_>) -> Result<(), LockError> {
        super::pin(self, held, transaction).await
    }

    /// Returns a SQL statement equivalent to [`pin`](Self::pin). See [`Held::pin_statement`].
    ///
    /// # Errors
    ///
    /// Same as [`Held::pin_statement`].
    pub fn pin_statement(&self, held: &Held) -> Result<String, LockError> {
        Ok(self.pin_or_fail_statement(&super::statement::prepare_pin(self, held)?))
    }
}
