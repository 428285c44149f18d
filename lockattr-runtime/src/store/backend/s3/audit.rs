//! Verifies that the server honours conditional writes. Some accept the headers and ignore them.

use std::time::Duration;

use super::connection::Connection;
use crate::error::StoreError;

/// No key has this name. The object is not empty, so the lifecycle rule for deleted records keeps it.
const PROBE_NAME: &str = "probe";
const PROBE_CONTENT: &[u8] = b"lockattr tests conditional writes on this object.\n";
const WRONG_ETAG: &str = "\"00000000000000000000000000000000\"";
const MAX_PROBE_RETRIES: u32 = 8;

/// Sends two writes that must both fail, after one that creates the object on first use. Needs a tokio runtime.
pub(super) async fn require_conditional_writes(connection: &Connection) -> Result<(), StoreError> {
    let was_missing = is_applied(connection, None).await?;
    let ignored = if was_missing && is_applied(connection, None).await? {
        "If-None-Match"
    } else if is_applied(connection, Some(WRONG_ETAG)).await? {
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

/// Retries, because all processes share the object, and a server may allow one write a second to it.
async fn is_applied(connection: &Connection, etag: Option<&str>) -> Result<bool, StoreError> {
    let mut retries = 0;
    loop {
        let error =
            match connection.put_if_unchanged(PROBE_NAME, etag.map(str::to_owned), PROBE_CONTENT).await {
                Ok(new_etag) => return Ok(new_etag.is_some()),
                Err(error) => error,
            };
        match error.retry_after() {
            Some(delay) if retries < MAX_PROBE_RETRIES && delay <= Duration::from_secs(1) => {
                tokio::time::sleep(delay).await;
            }
            None if retries == 0 && error.is_unknown() => {}
            _ => return Err(error),
        }
        retries += 1;
    }
}
