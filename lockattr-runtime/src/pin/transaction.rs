//! Pinning with the transaction alone: the lock knows its store.
//!
//! Invariant: a lock is pinned only by a store of the kind that has its record.

use std::future::Future;

use crate::error::LockError;
use crate::held::Held;
use crate::store::contract::pin::Pins;

/// A transaction that can pin a lock, see [`Held::pin`]: one of sqlx, in PostgreSQL, MySQL or SQLite.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot pin a lock",
    label = "give a transaction of sqlx in PostgreSQL, MySQL or SQLite",
    note = "the Cargo feature of lockattr for that database must be on: `postgres`, `mysql` or `sqlite`",
    note = "with another driver for PostgreSQL, run the statement that `PostgresStore::pin_statement` gives"
)]
pub trait PinTransaction: Transaction {}

/// Other crates cannot implement this.
pub trait Transaction: Send {
    fn keep(&mut self, held: &Held) -> impl Future<Output = Result<(), LockError>> + Send;
}

impl Held {
    /// Makes sure that `transaction` can only be committed while the lock is held, however long this process is
    /// paused. Pin last, and commit at once.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # #[cfg(feature = "postgres")]
    /// async fn withdraw(held: &lockattr::Held, pool: &sqlx::PgPool) -> Result<(), Box<dyn std::error::Error>> {
    ///     let mut transaction = pool.begin().await?;
    ///     sqlx::query("update account set cents = cents - 100 where id = 7").execute(&mut *transaction).await?;
    ///     held.pin(&mut transaction).await?;
    ///     transaction.commit().await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// Until the transaction ends, nobody else gets the lock, even if its lease runs out. [`Held::check`] says then that
    /// the lock is lost, and a second after the transaction has ended the body is stopped.
    ///
    /// The transaction must be in the database that has the lock's record; for SQLite it may be in any database of
    /// this machine. The store has a method that does the same, and whose documentation has the details, for example
    /// `PostgresStore::pin`. If the locker's store is a wrapper of your own, only that method can pin.
    ///
    /// # Errors
    ///
    /// After any error, roll back. [`LockError::Lost`] if the lock is not held any more.
    /// [`LockError::NotPinned`] if the lock is in another kind of store, or its record is not in the
    /// transaction's database. [`LockError::Store`] if the statement fails.
    // The documentation of `lockattr` sees the condition of an item, and not that of its module.
    #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite"))]
    pub async fn pin(&self, transaction: &mut impl PinTransaction) -> Result<(), LockError> {
        transaction.keep(self).await
    }
}

/// Pins `held` with its own store, which must be an `S`. Stores of that kind have the name `store`.
pub(super) async fn pin<S: Pins>(
    store: &'static str,
    held: &Held,
    transaction: &mut S::Connection,
) -> Result<(), LockError> {
    let own = held.holds().find_map(|hold| hold.store.as_any().downcast_ref::<S>());
    if let Some(own) = own {
        return super::pin(own, held, transaction).await;
    }
    super::begin(store, held)?;
    let reason = format!(
        "the locker's store is a wrapper around a {store} store, and cannot pin; use the `pin` of the {store} store"
    );
    Err(LockError::NotPinned { locked: held.locked().clone(), reason })
}
