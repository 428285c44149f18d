//! In MySQL and MariaDB: the rows of the lock, locked in share mode.

use sqlx::mysql::MySqlTransaction;

use super::transaction::{self, PinTransaction, Transaction};
use crate::error::LockError;
use crate::held::Held;
use crate::store::backend::mysql::MySqlStore;

impl PinTransaction for MySqlTransaction<'_> {}

impl Transaction for MySqlTransaction<'_> {
    async fn keep(&mut self, held: &Held) -> Result<(), LockError> {
        transaction::pin::<MySqlStore>("mysql", held, self).await
    }
}

impl MySqlStore {
    /// Makes sure that `transaction` can only be committed while the lock is held. It checks the owner and
    /// the expiry of the lock's row by the server's clock, and keeps the row locked until the transaction
    /// ends. The lock is not granted to another holder before that, however long this process is paused. If
    /// the lock is already lost, this returns an error.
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
    /// **Pin last**, and commit at once. Until the transaction ends, the lock cannot be renewed, which is
    /// tried again and again, and waiters cannot get it even if it expires. Take the lock before the
    /// transaction begins, and give it back after it has ended.
    ///
    /// If the lease runs out before that, [`Held::check`] says that the lock is lost, and the body still runs on: a
    /// second after the transaction has ended it is stopped, and until then it can learn whether the commit succeeded.
    ///
    /// The transaction must be on the server and database of the locker's store. It may come from any pool,
    /// and its user needs the same rights on the table. Its isolation level does not matter, with one
    /// exception: on MariaDB with `innodb_snapshot_isolation`, a pin under `repeatable read` or
    /// `serializable` fails if the lock was renewed after the transaction's first statement. MySQL 5.7 always
    /// waits for a locked row, so there a lock that stays pinned for long keeps other locks from being
    /// renewed. Several keys are pinned together.
    ///
    /// # Errors
    ///
    /// After any error, roll back. [`LockError::Lost`] if the lock is not held any more.
    /// [`LockError::NotPinned`] if the lock is in another kind of store, or its record is not in the
    /// transaction's database. [`LockError::Store`] if the statement fails.
    pub async fn pin(&self, held: &Held, transaction: &mut MySqlTransaction<'_>) -> Result<(), LockError> {
        super::pin(self, held, transaction).await
    }
}
