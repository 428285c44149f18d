//! Classifies the driver's errors.

use crate::error::StoreError;

pub(super) const ERROR: i64 = 1;
const BUSY: i64 = 5;
const LOCKED: i64 = 6;
pub(super) const READONLY: i64 = 8;
const CORRUPT: i64 = 11;
const FULL: i64 = 13;
pub(super) const CANTOPEN: i64 = 14;
const CONSTRAINT: i64 = 19;
pub(super) const NOTADB: i64 = 26;

// The driver's errors repeat their causes, so only their message is passed on.

/// Classifies an error before the commit. It has no effect, because closing the connection rolls back.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn no_effect(error: sqlx::Error) -> StoreError {
    let rejected = StoreError::refused(error.to_string())
        .not_retryable_if(matches!(code(&error), Some(READONLY | CORRUPT | NOTADB)));
    // The table is missing or has a different schema.
    if code(&error) == Some(ERROR) { rejected.lasting() } else { rejected }
}

/// Whether another connection had the database locked for too long.
pub(super) fn is_busy(error: &sqlx::Error) -> bool {
    code(error) == Some(BUSY)
}

/// Classifies an error during or after a commit, whose outcome may be unknown.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn commit_error(error: sqlx::Error) -> StoreError {
    match code(&error) {
        Some(READONLY) => StoreError::refused(error.to_string()).not_retryable(),
        Some(BUSY | LOCKED | FULL | CONSTRAINT) => StoreError::refused(error.to_string()),
        _ => StoreError::unknown(error.to_string()),
    }
}

/// SQLite's primary result code (sqlite.org, "Result and Error Codes").
pub(super) fn code(error: &sqlx::Error) -> Option<i64> {
    let code = error.as_database_error()?.code()?.parse::<i64>().ok()?;
    // The low byte of an extended code.
    Some(code & 0xFF)
}
