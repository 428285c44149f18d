//! What an SQL store can do within a transaction of the application.

use std::future::Future;

use super::Store;
use crate::error::StoreError;
use crate::lease::Lease;

/// A store whose records a transaction of the application can keep from everybody else.
pub(crate) trait Pins: Store + Clone {
    /// The transaction's connection.
    type Connection: Send;

    /// Whether the owners hold all of `leases` in the transaction's database. If so, that stays true until the
    /// transaction ends.
    fn keep(
        &self,
        leases: &[Lease],
        transaction: &mut Self::Connection,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Whether a transaction still keeps `leases` for their owners. Answers at once, without waiting for the
    /// transaction.
    ///
    /// It may take another request for a moment for the transaction, so it has to be asked again.
    fn is_kept(&self, leases: &[Lease]) -> impl Future<Output = Result<bool, StoreError>> + Send;
}
