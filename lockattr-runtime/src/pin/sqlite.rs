//! In SQLite: the write lock of the file that has the lock's rows.

use sqlx::sqlite::SqliteTransaction;

use super::transaction::{self, PinTransaction, Transaction};
use crate::error::LockError;
use crate::held::Held;
use crate::store::backend::sqlite::SqliteStore;

impl PinTransaction for SqliteTransaction<'_> {}

impl Transaction for SqliteTransaction<'_> {
    async fn keep(&mut self, held: &Held) -> Result<(), LockError> {
        transaction::pin::<SqliteStore>("sqlite", held, self).await
    }
}

impl SqliteStore {
    /// Makes sure that `transaction` can only be committed while the lock is held. It checks the owner and
    /// the expiry of the lock's record, and keeps the lock file from being written until the transaction
    /// ends. The lock is not granted to another holder before that, however long this process is paused. If
    /// the lock is already lost, this returns an error.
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
    /// The transaction is one of the application's own database, on the same machine. The first pin attaches
    /// the lock file to its connection, and the file stays attached. If you have attached it yourself, or
    /// keep your tables in it, that is used. The data that the lock protects must be in the connection's main
    /// database, or in one that was attached before the lock file, since SQLite commits in that order. As
    /// always with SQLite, begin with `begin immediate` if you read before you write.
    ///
    /// **Commit at once**. Until the transaction ends, no lock in the file can be taken, renewed or given
    /// back, which is tried again. On a connection that has the file attached, `begin immediate` keeps them
    /// waiting too. Take the lock before the transaction begins, and give it back after it has ended. Several
    /// keys are pinned together.
    ///
    /// If the lease runs out before that, [`Held::check`] says that the lock is lost, and the body still runs on: a
    /// second after the transaction has ended it is stopped, and until then it can learn whether the commit succeeded.
    ///
    /// # Errors
    ///
    /// After any error, roll back. [`LockError::Lost`] if the lock is not held any more.
    /// [`LockError::NotPinned`] if the lock is in another kind of store, or in another file.
    /// [`LockError::Store`] if the lock file stays locked for longer than the connection's `busy_timeout`, or
    /// cannot be used.
    pub async fn pin(&self, held: &Held, transaction: &mut SqliteTransaction<'_>) -> Result<(), LockError> {
        super::pin(self, held, transaction).await
    }
}
