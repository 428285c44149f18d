//! In PostgreSQL: the rows of the lock, locked `for share`.

use sqlx::postgres::PgTransaction;

use super::transaction::{self, PinTransaction, Transaction};
use crate::error::LockError;
use crate::held::Held;
use crate::store::backend::postgres::PostgresStore;
use crate::store::contract::Store as _;

impl PinTransaction for PgTransaction<'_> {}

impl Transaction for PgTransaction<'_> {
    async fn keep(&mut self, held: &Held) -> Result<(), LockError> {
        transaction::pin::<PostgresStore>("postgres", held, self).await
    }
}

impl PostgresStore {
    /// Makes sure that `transaction` can only be committed while the lock is held. It checks the owner and
    /// the expiry of the lock's row by the server's clock, and keeps the row locked until the transaction
    /// ends. The lock is not granted to another holder before that, however long this process is paused. If
    /// the lock is already lost, this returns an error.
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
    /// **Pin last**, and commit at once. Until the transaction ends, the lock cannot be renewed, which is
    /// tried again and again, and waiters cannot get it even if it expires. Take the lock before the
    /// transaction begins, and give it back after it has ended. Rolling back to a savepoint undoes a pin that
    /// was made after it.
    ///
    /// If the lease runs out before that, [`Held::check`] says that the lock is lost, and the body still runs on: a
    /// second after the transaction has ended it is stopped, and until then it can learn whether the commit succeeded.
    ///
    /// The transaction must be on the server and database of the locker's store. It may come from any pool,
    /// and its user needs the same rights on the table. Under `repeatable read` and `serializable`, a pin
    /// fails if the lock was renewed after the transaction's first statement, so pin first there. Several
    /// keys are pinned together.
    ///
    /// # Errors
    ///
    /// After any error, roll back. [`LockError::Lost`] if the lock is not held any more.
    /// [`LockError::NotPinned`] if the lock is in another kind of store, or its record is not in the
    /// transaction's database. [`LockError::Store`] if the statement fails.
    pub async fn pin(&self, held: &Held, transaction: &mut PgTransaction<'_>) -> Result<(), LockError> {
        super::pin(self, held, transaction).await
    }

    /// The SQL statement of [`pin`](Self::pin), for a transaction of another driver, or of an ORM that does
    /// not show its connection. The statement fails if the lock is not held any more, and then the
    /// transaction cannot be committed.
    ///
    /// It returns one row if all is well. With `SeaORM`, run
    /// `transaction.execute_unprepared(&store.pin_statement(&held)?).await?`. It is one statement without
    /// parameters, with the keys and their tokens in its text, so it may be sent in any way. The
    /// documentation of `pin` applies to it as well.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Held, LockError, store::PostgresStore};
    /// # use sqlx::Executor as _;
    /// # async fn save(pool: &sqlx::PgPool, store: &PostgresStore, held: &Held) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut transaction = pool.begin().await?;
    /// transaction.execute("update account set cents = cents - 100 where id = 7").await?;
    /// transaction.execute(sqlx::raw_sql(sqlx::AssertSqlSafe(store.pin_statement(held)?))).await?;
    /// transaction.commit().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError::Lost`] if the lock is already known to be lost, and [`LockError::NotPinned`] if it is in
    /// another kind of store. If the database finds that the lock is not held, the driver returns the error
    /// 22P02.
    pub fn pin_statement(&self, held: &Held) -> Result<String, LockError> {
        super::begin(self.name(), held)?;
        // The application runs the statement, so only the database knows whether it has pinned the lock.
        held.holds().for_each(|hold| hold.pin(super::is_kept(self), false));
        let keys: Vec<_> = held
            .holds()
            .flat_map(|hold| hold.last_tokens())
            .map(|(lease, last)| (&*lease.key, last))
            .collect();
        Ok(self.keeping(&keys))
    }
}
