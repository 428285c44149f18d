//! Errors for rows that cannot be decoded.
//!
//! Invariant: a row that cannot be read is a failure with an unknown outcome, because the statement may have
//! been carried out.

use crate::error::StoreError;

pub(super) fn unexpected() -> StoreError {
    StoreError::unknown("unexpected response from the PostgreSQL server")
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn unreadable(error: sqlx::Error) -> StoreError {
    StoreError::unknown(format!("cannot decode the PostgreSQL server's response: {error}"))
}
