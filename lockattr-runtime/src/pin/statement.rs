//! Pinning as plain SQL, for drivers whose transactions [`Held::pin`] does not accept.

use crate::error::LockError;
use crate::held::Held;
use crate::lease::FencingToken;
#[cfg(feature = "mysql")]
use crate::store::backend::mysql::MySqlStore;
#[cfg(feature = "postgres")]
use crate::store::backend::postgres::PostgresStore;
use crate::store::contract::pin::PinStore;

impl Held {
    /// Returns a SQL statement equivalent to [`pin`](Self::pin), for diesel, other versions of sqlx, and any
    /// other PostgreSQL or MySQL driver.
    ///
    /// Execute it last in your transaction. It has no bind parameters. If the lock is no longer held, it fails
    /// with SQLSTATE 22P02 on PostgreSQL and 22003 on MySQL. **Roll back if it fails**, because MySQL leaves
    /// the transaction open.
    ///
    /// The statement's text differs for each acquisition, so do not cache it as a prepared statement.
    ///
    /// # Errors
    ///
    /// - [`LockError::Lost`] if the lock is already known to be lost.
    /// - [`LockError::NotPinned`] if the lock is shared or is in another kind of store. If the locker uses a
    ///   custom wrapper, call `pin_statement` on the wrapped store.
    #[cfg(any(feature = "mysql", feature = "postgres"))]
    pub fn pin_statement(&self) -> Result<String, LockError> {
        #[cfg(feature = "mysql")]
        if let Some(store) = super::downcast_store::<MySqlStore>(self) {
            return store.pin_statement(self);
        }
        #[cfg(feature = "postgres")]
        if let Some(store) = super::downcast_store::<PostgresStore>(self) {
            return store.pin_statement(self);
        }
        self.check()?;
        let reason = if self.holds().any(|hold| hold.store.name() == "memory") {
            super::IN_MEMORY_REASON
        } else {
            "the locker's store is not a `PostgresStore` or `MySqlStore`; if it wraps one, call `pin_statement` on that \
             store, and otherwise use fencing tokens"
        };
        Err(LockError::NotPinned { locked: self.locked().clone(), reason: reason.to_owned() })
    }
}

/// Prepares `held` for a pin statement, which includes recording that it may be pinned. Returns the keys and tokens
/// that the statement must find.
pub(super) fn prepare_pin<'a, S: PinStore>(
    store: &S,
    held: &'a Held,
) -> Result<Vec<(&'a str, FencingToken)>, LockError> {
    super::disable_handoff_and_check_pinnable(S::NAME, held)?;
    // The application runs the statement, so only the database knows whether it has pinned the lock.
    held.holds().for_each(|hold| hold.record_pin_or_possible_pin(super::is_pinned_callback(store), false));
    Ok(held
        .holds()
        .flat_map(|hold| hold.leases_with_last_token())
        .map(|(lease, last)| (&*lease.key, last))
        .collect())
}
