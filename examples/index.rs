//! The README's example. Run it twice at once, with the same `LOCKATTR_URL`: the second rebuild waits for the first.
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::time::Duration;

use lockattr::{LockError, Locker, distributed_lock};

/// One rebuild per shop at a time. A second call waits up to 90 seconds.
/// After a crash, the lock expires within 60.
#[distributed_lock(key = "index:{shop}", expires = 60, wait = 90)]
async fn rebuild_index(shop: u64) -> Result<(), LockError> {
    println!("shop {shop}: rebuilding");
    tokio::time::sleep(Duration::from_secs(5)).await;
    println!("shop {shop}: done");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let url = std::env::var("LOCKATTR_URL").map_err(|_| "set LOCKATTR_URL to your store's URL")?;
    lockattr::install(Locker::connect(&url).await?);
    Ok(rebuild_index(7).await?)
}
