//! The README's example. Run it in two terminals at once: the second payment waits for the first.
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::time::Duration;

use lockattr::{LockError, Locker, distributed_lock};

/// One payment per user at a time. A second call waits up to 30 seconds, and a cancelled one still finishes.
#[distributed_lock(key = "user:{user}", wait = 30, expires = 10, on_cancel = finish, max_hold = 20)]
async fn pay(user: u64, cents: u64) -> Result<(), LockError> {
    println!("user {user}: paying {cents} cents");
    tokio::time::sleep(Duration::from_secs(5)).await;
    println!("user {user}: paid");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), LockError> {
    lockattr::install(Locker::connect("sqlite:locks.db").await?);
    pay(7, 250).await
}
