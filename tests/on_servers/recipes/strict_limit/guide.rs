// The code of the guide to lock types.

#[lockattr::distributed_lock(key = "geocoder", permits = 3, wait = 10, on_cancel = finish, max_hold = 30)]
async fn geocode(address: String) -> anyhow::Result<()> {
    call_geocoder(&address).await
}
