//! Classifies the driver's errors.

use crate::error::StoreError;

pub(super) const SQLITE_ERROR: i64 = 1;
const BUSY: i64 = 5;
const LOCKED: i64 = 6;
pub(super) const READONLY: i64 = 8;
const CORRUPT: i64 = 11;
const FULL: i64 = 13;
pub(super) const CANTOPEN: i64 = 14;
const CONSTRAINT: i64 = 19;
pub(super) const NOTADB: i64 = 26;

// The message of a sqlx error already includes its cause. The functions below keep only that message, so that the cause
// is not printed twice.

/// Classifies an error that occurred before the commit. The request had no effect, because closing the connection rolls
/// back its transaction.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn pre_commit_error(error: sqlx::Error) -> StoreError {
    let rejected = StoreError::refused(error.to_string())
        .not_retryable_if(matches!(primary_code(&error), Some(READONLY | CORRUPT | NOTADB)));
    // SQLite's generic error code means here that the table is missing or has a different schema.
    if primary_code(&error) == Some(SQLITE_ERROR) { rejected.lasting() } else { rejected }
}

/// Whether the error means that another connection kept the database locked beyond the busy timeout.
pub(super) fn is_busy(error: &sqlx::Error) -> bool {
    primary_code(error) == Some(BUSY)
}

/// SQLite reports a lack of space for the `-shm` file as an I/O error.
pub(super) fn is_disk_full(error: &sqlx::Error) -> bool {
    const IOERR_SHMSIZE: &str = "4874";
    primary_code(error) == Some(FULL)
        || error.as_database_error().is_some_and(|error| error.code().as_deref() == Some(IOERR_SHMSIZE))
}

/// Classifies an error during or after a commit, whose outcome may be unknown.
#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn commit_error(error: sqlx::Error) -> StoreError {
    match primary_code(&error) {
        Some(READONLY) => StoreError::refused(error.to_string()).not_retryable(),
        Some(BUSY | LOCKED | FULL | CONSTRAINT) => StoreError::refused(error.to_string()),
        _ => StoreError::unknown(error.to_string()),
    }
}

/// SQLite's primary result code (sqlite.org, "Result and Error Codes").
pub(super) fn primary_code(error: &sqlx::Error) -> Option<i64> {
    let code = error.as_database_error()?.code()?.parse::<i64>().ok()?;
    // The driver reports the extended result code, whose low byte is the primary code.
    Some(code & 0xFF)
}
