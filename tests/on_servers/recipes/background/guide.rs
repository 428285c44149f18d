// The code of the guide to web services.

use std::time::Duration;

use axum::http::StatusCode;
use lockattr::lease::RecordState;
use lockattr::{LockError, Locker, key};

async fn start_sync(locker: &Locker, tenant: String) -> Result<StatusCode, LockError> {
    let (started, has_started) = tokio::sync::oneshot::channel();
    let request = locker.lock(key!("sync:{tenant}")).metrics_name("sync").max_hold(Duration::from_secs(600));
    let task = tokio::spawn(request.run_to_completion(async move |_| {
        _ = started.send(());
        if let Err(error) = sync(&tenant).await {
            tracing::error!(tenant, "sync failed: {error:#}");
        }
    }));

    // If the body never starts, the task has the reason.
    if has_started.await.is_err() {
        task.await.expect("the acquisition panicked")?;
    }
    Ok(StatusCode::ACCEPTED)
}

async fn is_syncing(locker: &Locker, tenant: &str) -> anyhow::Result<bool> {
    let key = key!("sync:{tenant}");
    let record = tokio::time::timeout(Duration::from_secs(2), locker.inspect(&key)).await??;
    Ok(record.is_some_and(|record| matches!(record.state, RecordState::Held { .. })))
}
