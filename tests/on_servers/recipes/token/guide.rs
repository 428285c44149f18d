// The code of the guide to duplicate work.

use std::time::Duration;

/// Call this if `saved_token` returned `None`. After a refresh that hangs or crashes, calls get `Busy` for a minute.
#[lockattr::distributed_lock(key = "oauth:{account}", wait = 5, on_cancel = finish, max_hold = 10)]
async fn refresh(account: u64) -> anyhow::Result<String> {
    if let Some(token) = saved_token(account).await? {
        return Ok(token);
    }
    anyhow::ensure!(!has_saved_failure(account).await?, "the last token refresh failed");

    let result = request_token(account).await;
    match &result {
        Ok(token) => save_token(account, token).await?,
        Err(error) => {
            tracing::error!(account, "token refresh failed: {error:#}");
            save_failure(account, Duration::from_secs(5)).await?;
        }
    }
    result
}
