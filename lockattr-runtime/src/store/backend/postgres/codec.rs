//! Errors for rows that cannot be decoded.
//!
//! Invariant: a row that cannot be read is a failure with an unknown outcome, because the statement may have
//! been carried out.

use crate::error::StoreError;

pub(super) fn unexpected() -> StoreError {
    StoreError::unknown("the PostgreSQL server's answer does not fit the statement")
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn unreadable(error: sqlx::Error) -> StoreError {
    StoreError::unknown(format!("the PostgreSQL server's answer cannot be read: {error}"))
}
