//! `Held::pin`, which needs only the transaction because the lock knows its store.
//!
//! Invariant: a lock is pinned only by the kind of store that has its record.

use crate::error::LockError;
use crate::held::Held;
use crate::store::contract::pin::PinStore;

/// A sqlx transaction on PostgreSQL, MySQL or SQLite that [`Held::pin`] accepts. This trait is sealed.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot pin a lock",
    label = "give a transaction of sqlx in PostgreSQL, MySQL or SQLite",
    note = "the Cargo feature of lockattr for that database must be on: `postgres`, `mysql` or `sqlite`",
    note = "with another driver or sqlx version, execute the SQL that `Held::pin_statement` returns"
)]
pub trait PinTransaction: Transaction {}

/// The private supertrait that seals `PinTransaction`, and has the method behind `Held::pin`.
pub trait Transaction: Send {
    fn pin_lock(&mut self, held: &Held) -> impl Future<Output = Result<(), LockError>> + Send;
}

impl Held {
    /// Pins the lock to `transaction`, so that no other holder can acquire it before the transaction ends,
    /// however long this process stalls.
    ///
    /// Acquire the lock before beginning the transaction, **pin last and commit immediately**, then release
    /// the lock. All keys of the lock are pinned together.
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
    /// A pin blocks renewal, which is retried until the transaction ends. If the lease expires first,
    /// [`Held::check`] reports the lock as lost, but other holders remain excluded. The body is cancelled one
    /// second after the transaction ends, so that it can see the result of the commit.
    ///
    /// The transaction must use the database that stores the lock or, for SQLite, any database on the same
    /// machine. Each store has an equivalent method, such as `PostgresStore::pin`, which documents its
    /// restrictions. Call that method if the locker uses a custom wrapper around the store.
    ///
    /// # Errors
    ///
    /// Roll back after any error.
    ///
    /// - [`LockError::Lost`] if the lock is no longer held.
    /// - [`LockError::NotPinned`] if the lock is shared, or is in another database or kind of store.
    /// - [`LockError::Store`] if the statement fails.
    ///
    /// # Cancel safety
    ///
    /// This method is not cancel safe. If the future is dropped, the lock may or may not be pinned, so roll
    /// back.
    // This repeats the module's `cfg`, because the `lockattr` docs only show the `cfg` that is on the item itself.
    #[cfg(any(feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub async fn pin(&self, transaction: &mut impl PinTransaction) -> Result<(), LockError> {
        transaction.pin_lock(self).await
    }
}

/// Pins `held` through the store that has its records, and fails unless that store is an `S`. `store` is the name of
/// that kind of store, such as "postgres".
pub(super) async fn pin_through_own_store<S: PinStore>(
    store: &'static str,
    held: &Held,
    transaction: &mut S::Connection,
) -> Result<(), LockError> {
    if let Some(own) = super::downcast_store::<S>(held) {
        return super::pin(own, held, transaction).await;
    }
    super::disable_handoff_and_check_pinnable(store, held)?;
    let reason =
        format!("the locker uses a wrapper around a {store} store; call `pin` on the {store} store itself");
    Err(LockError::NotPinned { locked: held.locked().clone(), reason })
}
