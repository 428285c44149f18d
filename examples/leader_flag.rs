//! Leader election with a flag. Run this in three terminals, then suspend (Ctrl-Z) or kill the leader:
//!
//! ```sh
//! cargo run --example leader_flag -- [URL] [EXPIRES_SECONDS]
//! ```
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use lockattr::{LockError, Locker, Wait};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let url = args.next().unwrap_or_else(|| "sqlite:locks.db".to_owned());
    let expires = Duration::from_secs(args.next().map_or(Ok(5), |seconds| seconds.parse())?);
    let locker = Locker::connect_with_retry(&url, Wait::Forever).await?;

    let leadership = locker.lock("scheduler").metrics_name("scheduler").expires(expires).campaign()?;
    println!("{} campaigns", std::process::id());
    loop {
        let now = UNIX_EPOCH.elapsed()?.as_micros();
        if let Some(token) = leadership.token() {
            println!("{} leads with token {token} at {now}", std::process::id());
        } else if let Some(error) = leadership.error()
            // The campaign outlives a store error.
            && !matches!(error, LockError::Store { .. })
        {
            return Err(error.into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
