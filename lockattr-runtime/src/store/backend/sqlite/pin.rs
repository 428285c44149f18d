//! Reads the records of a lock within a transaction of the application.
//!
//! Invariant: the records come from the file that is at the store's path now, and the transaction has its write
//! lock.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use sqlx::sqlite::{SqliteConnection, SqliteRow};
use sqlx::{Connection as _, Executor as _, Row as _};

use super::connection::file::Identity;
use super::connection::path::resolve;
use super::{SqliteStore, error, records};
use crate::error::StoreError;
use crate::lease::Lease;
use crate::store::contract::pin::Pins;
use crate::store::dispatch::Priority;
use std::sync::Arc;

/// How long the file must stay locked to count as kept. Other requests have it locked for a moment each.
const PATIENCE: Duration = Duration::from_millis(100);

impl Pins for SqliteStore {
    type Connection = SqliteConnection;

    async fn keep(&self, leases: &[Lease], transaction: &mut SqliteConnection) -> Result<bool, StoreError> {
        let keys = leases.iter().map(|lease| &*lease.key);
        let rows = self
            .0
            .file
            .steady(async |path, identity| {
                let schema = attached(transaction, path, identity).await.map_err(explained)?;
                records::hold(transaction, &schema, keys).await.map_err(explained)
            })
            .await?;
        let here = self.0.here();
        let entries = rows.into_entries(&here)?;
        let is_held = |lease: &Lease| {
            entries.get(&lease.key).is_some_and(|entry| entry.is_live_for(lease.owner, here.at.now))
        };
        Ok(leases.iter().all(is_held))
    }

    /// On a connection of its own: that of the store may be waiting for the transaction, with a renewal.
    async fn is_kept(&self, leases: &[Lease]) -> Result<bool, StoreError> {
        let (connection, leases) = (Arc::clone(&self.0), leases.to_vec());
        // Without a slot, because those renewals may occupy all of them.
        self.0
            .dispatcher
            .run(Priority::Renewal, async move {
                let mut sqlite = connection.file.connect(PATIENCE).await.map_err(explained)?;
                let mut is_kept = match sqlite.execute("begin immediate").await {
                    Ok(_) => false,
                    Err(error) if error::is_busy(&error) => true,
                    Err(error) => return Err(explained(error)),
                };
                for lease in &leases {
                    let entries =
                        records::look(&mut sqlite, &lease.key).await?.into_entries(&connection.here())?;
                    is_kept &= entries.values().any(|entry| entry.owner == Some(lease.owner));
                }
                // This also ends the transaction.
                sqlite.close().await.map_err(explained)?;
                Ok(is_kept)
            })
            .await
    }
}

fn explained(error: sqlx::Error) -> StoreError {
    if error::is_busy(&error) {
        return StoreError::refused(
            "timed out waiting for another transaction to unlock the lock file; retry, or increase `busy_timeout` on your \
             connection",
        );
    }
    match error::code(&error) {
        // SQLite's answer if a read-only connection is to attach a file for writing.
        Some(error::ERROR) if error.to_string().contains("access mode") => {
            StoreError::refused("cannot pin on a read-only connection; use a connection with write access")
                .not_retryable()
        }
        _ => error::nothing_done(error),
    }
}

/// Whether a path that SQLite reports leads to `resolved`. On Windows, SQLite keeps the application's spelling.
fn is_same(reported: &Path, resolved: &Path) -> bool {
    reported == resolved || cfg!(windows) && resolve(reported).is_ok_and(|path| path == resolved)
}

/// The name under which the connection has the file attached. Attaches the file if necessary.
async fn attached(
    sqlite: &mut SqliteConnection,
    path: &Path,
    identity: Identity,
) -> Result<String, sqlx::Error> {
    let ours = identity.name();
    let is_ours = |row: &SqliteRow| -> Result<Option<String>, sqlx::Error> {
        let (name, file) = (row.try_get::<String, _>("name")?, row.try_get::<Option<String>, _>("file")?);
        // A file that was at the path earlier may also be attached under a name of ours.
        let is_path =
            || !name.starts_with("lockattr_") && file.is_some_and(|file| is_same(Path::new(&file), path));
        Ok((name == ours || is_path()).then_some(name))
    };
    for row in sqlite.fetch_all("pragma database_list").await? {
        if let Some(name) = is_ours(&row)? {
            return Ok(name);
        }
    }
    // As a URI, because that can say that no file is to be created.
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_encoded_bytes() {
        if byte.is_ascii_alphanumeric() || b"/-_.".contains(byte) {
            uri.push(char::from(*byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(uri, "%{byte:02X}");
        }
    }
    uri.push_str("?mode=rw");
    sqlite.execute(sqlx::query("attach ? as ?").persistent(false).bind(uri).bind(&ours)).await?;
    Ok(ours)
}
