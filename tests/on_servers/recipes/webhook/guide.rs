// The code of the guide to duplicate work.

#[lockattr::distributed_lock(
    key = "webhook:{event_id}", wait = 5, on_cancel = finish, max_hold = 30,
    min_hold = "24h", rerun_failed, on_busy = skip_done
)]
async fn handle(event_id: String) -> anyhow::Result<()> {
    apply(&event_id).await.inspect_err(|error| tracing::error!(event_id, "{error:#}"))
}
