//! Pins a lock by reading its records inside the application's transaction.
//!
//! Invariant: the records come from the file that is currently at the store's path, and the transaction holds that
//! file's write lock.

use std::path::Path;
use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use sqlx::sqlite::{SqliteConnection, SqliteRow};
use sqlx::{Connection as _, Executor as _, Row as _};

use super::connection::file::FileId;
use super::connection::path::canonicalize;
use super::{SqliteStore, error, records};
use crate::error::StoreError;
use crate::lease::Lease;
use crate::store::contract::pin::PinStore;
use crate::store::dispatch::Priority;
use std::sync::Arc;

/// The bytes to percent-encode in the path of a `file:` URI.
const URI_PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// How long `is_pinned` waits for the file's write lock before concluding that a pinning transaction holds it. Ordinary
/// requests hold the write lock only briefly.
const PIN_PROBE_TIMEOUT: Duration = Duration::from_millis(100);

impl PinStore for SqliteStore {
    type Connection = SqliteConnection;
    const NAME: &'static str = "sqlite";

    async fn pin_leases_if_all_held(
        &self,
        leases: &[Lease],
        transaction: &mut SqliteConnection,
    ) -> Result<bool, StoreError> {
        let keys = leases.iter().map(|lease| &*lease.key);
        let rows = self
            .0
            .file
            .with_stable_file(async |path, file_id| {
                let schema = ensure_attached(transaction, path, file_id).await.map_err(pin_error)?;
                records::read_for_update(transaction, &schema, keys).await.map_err(pin_error)
            })
            .await?;
        let clock = self.0.read_boot_clock();
        let entries = rows.decode_records(&clock)?;
        let is_held = |lease: &Lease| {
            entries.get(&lease.key).is_some_and(|entry| entry.is_live_for(lease.owner, clock.time.now))
        };
        Ok(leases.iter().all(is_held))
    }

    /// Checks on a separate connection whether the file is write-locked and the leases still have their owners. The
    /// store's own connection may be blocked in a renewal that waits for the pinning transaction.
    async fn is_pinned(&self, leases: &[Lease]) -> Result<bool, StoreError> {
        let (connection, leases) = (Arc::clone(&self.0), leases.to_vec());
        // `run` does not wait for one of the dispatcher's slots, all of which blocked renewals may be occupying.
        self.0
            .dispatcher
            .run_operation(Priority::Renewal, async move {
                let mut sqlite =
                    connection.file.connect_to_existing_file(PIN_PROBE_TIMEOUT).await.map_err(pin_error)?;
                let mut is_pinned = match sqlite.execute("begin immediate").await {
                    Ok(_) => false,
                    Err(error) if error::is_busy(&error) => true,
                    Err(error) => return Err(pin_error(error)),
                };
                for lease in &leases {
                    let entries = records::read_row_without_write_lock(&mut sqlite, &lease.key)
                        .await?
                        .decode_records(&connection.read_boot_clock())?;
                    is_pinned &= entries.values().any(|entry| entry.owner == Some(lease.owner));
                }
                // Closing the connection also rolls back the transaction, if `begin immediate` succeeded.
                sqlite.close().await.map_err(pin_error)?;
                Ok(is_pinned)
            })
            .await
    }
}

fn pin_error(error: sqlx::Error) -> StoreError {
    if error::is_busy(&error) {
        return StoreError::refused(
            "timed out waiting for another transaction to unlock the lock file; retry, or increase `busy_timeout` on your \
             connection",
        );
    }
    match error::primary_code(&error) {
        // SQLite's error when a read-only connection attaches a file for writing.
        Some(error::SQLITE_ERROR) if error.to_string().contains("access mode") => {
            StoreError::refused("cannot pin on a read-only connection; use a connection with write access")
                .not_retryable()
        }
        _ => error::pre_commit_error(error),
    }
}

/// Whether a path that SQLite reports names the same file as the canonical path `resolved`. On Windows, SQLite reports
/// a path as the application spelled it, so it has to be canonicalized first.
fn is_same_path(reported: &Path, resolved: &Path) -> bool {
    reported == resolved || cfg!(windows) && canonicalize(reported).is_ok_and(|path| path == resolved)
}

/// Attaches the lock file to the application's connection unless it is already attached, and returns its schema name on
/// that connection.
async fn ensure_attached(
    sqlite: &mut SqliteConnection,
    path: &Path,
    file_id: FileId,
) -> Result<String, sqlx::Error> {
    let ours = file_id.schema_name();
    let is_ours = |row: &SqliteRow| -> Result<Option<String>, sqlx::Error> {
        let (name, file) = (row.try_get::<String, _>("name")?, row.try_get::<Option<String>, _>("file")?);
        // Match by path only if the application attached the file itself. A schema that lockattr attached under another
        // name may be an older file at this path, which has since been replaced.
        let is_path = || {
            !name.starts_with("lockattr_") && file.is_some_and(|file| is_same_path(Path::new(&file), path))
        };
        Ok((name == ours || is_path()).then_some(name))
    };

    for row in sqlite.fetch_all("pragma database_list").await? {
        if let Some(name) = is_ours(&row)? {
            return Ok(name);
        }
    }

    // Use a URI, whose `mode=rw` prevents the file from being created.
    let uri = format!("file:{}?mode=rw", percent_encode(path.as_os_str().as_encoded_bytes(), URI_PATH));
    sqlite.execute(sqlx::query("attach ? as ?").persistent(false).bind(uri).bind(&ours)).await?;
    Ok(ours)
}
