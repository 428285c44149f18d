//! Pinning in PostgreSQL, which locks the lock's rows `for share`.

use sqlx::postgres::PgTransaction;

use super::transaction::{self, PinTransaction, Transaction};
use crate::error::LockError;
use crate::held::Held;
use crate::store::backend::postgres::PostgresStore;

impl PinTransaction for PgTransaction<'_> {}

impl Transaction for PgTransaction<'_> {
    async fn pin_lock(&mut self, held: &Held) -> Result<(), LockError> {
        transaction::pin_through_own_store::<PostgresStore>("postgres", held, self).await
    }
}

impl PostgresStore {
    /// Pins the lock to `transaction`, so that no other holder can acquire it before the transaction ends.
    ///
    /// This verifies the lease's owner and expiry on the server, then locks its row. See [`Held::pin`] for
    /// lease expiry while pinned and for cancel safety.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, store::PostgresStore};
    /// # async fn start() -> Result<(), Box<dyn std::error::Error>> {
    /// let pool = sqlx::PgPool::connect("postgres://app:password@db.internal/app").await?;
    /// let store = PostgresStore::from_pool(&pool);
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
    /// **Pin last and commit immediately**, because a pin blocks renewal. Rolling back to an earlier
    /// savepoint undoes the pin.
    ///
    /// The transaction may come from any pool, but must use the store's server and database, with the same
    /// privileges on the lock table.
    ///
    /// Under `repeatable read` or `serializable`, pin first instead: pinning fails if the lease was renewed
    /// after the transaction's first statement.
    ///
    /// # Errors
    ///
    /// Same as [`Held::pin`]. Roll back after any error.
    pub async fn pin(&self, held: &Held, transaction: &mut PgTransaction<'_>) -> Result<(), LockError> {
        super::pin(self, held, transaction).await
    }

    /// Returns a SQL statement equivalent to [`pin`](Self::pin). See [`Held::pin_statement`].
    ///
    /// The statement returns one row if the lock is held. Otherwise it fails and aborts the transaction.
    ///
    /// # Errors
    ///
    /// Same as [`Held::pin_statement`].
    pub fn pin_statement(&self, held: &Held) -> Result<String, LockError> {
        Ok(self.pin_or_fail_statement(&super::statement::prepare_pin(self, held)?))
    }
}
