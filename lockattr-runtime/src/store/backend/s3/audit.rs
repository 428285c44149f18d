//! Verifies that the server honours conditional writes. Some accept the headers and ignore them.

use std::time::Duration;

use uuid::Uuid;

use super::connection::Connection;
use crate::error::StoreError;

/// No key has this name. The object is not empty, so the lifecycle rule for deleted records keeps it.
const PROBE_NAME: &str = "probe";
const PROBE_CONTENT: &[u8] = b"lockattr tests conditional writes on this object.\n";
const WRONG_ETAG: &str = "\"00000000000000000000000000000000\"";
const MAX_THROTTLED_RETRIES: u32 = 12;

/// Needs a tokio runtime.
pub(super) async fn require_conditional_writes(connection: &Connection) -> Result<(), StoreError> {
    match probe(connection, PROBE_NAME, 0).await {
        // Scheduled jobs start together, and a server may allow one write a second to each object.
        Err(error) if error.retry_after().is_some() => {
            let name = format!("{PROBE_NAME}-{}", Uuid::new_v4().as_bytes()[0]);
            probe(connection, &name, MAX_THROTTLED_RETRIES).await
        }
        result => result,
    }
}

/// Sends two writes that must both fail, after one that creates the object on first use.
async fn probe(connection: &Connection, name: &str, max_retries: u32) -> Result<(), StoreError> {
    let write = |etag| is_applied(connection, name, etag, max_retries);
    let was_missing = write(None).await?;
    let ignored = if was_missing && write(None).await? {
        "If-None-Match"
    } else if write(Some(WRONG_ETAG)).await? {
        "If-Match"
    } else {
        return Ok(());
    };
    Err(StoreError::refused(format!(
        "the server ignores conditional writes (`{ignored}`), so two processes could hold a lock; upgrade it, or use \
         another store"
    ))
    .lasting())
}

/// Retries once after a lost response, and up to `max_retries` times while it is throttled.
async fn is_applied(
    connection: &Connection,
    name: &str,
    etag: Option<&str>,
    max_retries: u32,
) -> Result<bool, StoreError> {
    let mut retries = 0;
    loop {
        let error = match connection.put_if_unchanged(name, etag.map(str::to_owned), PROBE_CONTENT).await {
            Ok(new_etag) => return Ok(new_etag.is_some()),
            Err(error) => error,
        };
        match error.retry_after() {
            Some(delay) if retries < max_retries && delay <= Duration::from_secs(1) => {
                tokio::time::sleep(delay).await;
            }
            None if retries == 0 && error.is_unknown() => {}
            _ => return Err(error),
        }
        retries += 1;
    }
}
