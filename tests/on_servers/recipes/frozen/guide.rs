// The code of the page on operations.

async fn invoke(order: u64) -> anyhow::Result<()> {
    // The task turns a panic into an error, so the next line always runs.
    let result = tokio::spawn(handle(order)).await;
    lockattr::flush().await;
    result?
}
