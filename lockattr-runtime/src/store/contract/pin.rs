//! Pinning leases inside the application's SQL transaction.

use super::Store;
use crate::error::StoreError;
use crate::lease::Lease;

/// A store whose records can be locked (pinned) by one of the application's transactions.
pub(crate) trait PinStore: Store + Clone {
    /// The transaction's connection.
    type Connection: Send;
    /// The store's name, which `info` would take allocations to report.
    const NAME: &'static str;

    /// Pins `leases` until the transaction ends. Returns `false` unless their owners hold all of them in the
    /// transaction's database.
    fn pin_leases_if_all_held(
        &self,
        leases: &[Lease],
        transaction: &mut Self::Connection,
    ) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Whether a transaction still pins `leases` for their owners. Does not wait for the transaction.
    ///
    /// A concurrent request can briefly be mistaken for the transaction, so the caller must check again.
    fn is_pinned(&self, leases: &[Lease]) -> impl Future<Output = Result<bool, StoreError>> + Send;
}
