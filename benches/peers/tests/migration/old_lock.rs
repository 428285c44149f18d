use std::future::Future;
use std::time::Duration;

use rslock::{LockError, LockManager};

pub async fn with_old_lock<T>(
    manager: &LockManager,
    work: impl Future<Output = T>,
) -> Result<Option<T>, LockError> {
    let lock = match manager.lock("report", Duration::from_secs(30)).await {
        Err(LockError::Unavailable) => return Ok(None),
        lock => lock?,
    };
    let output = work.await;
    manager.unlock(&lock).await;
    Ok(Some(output))
}
