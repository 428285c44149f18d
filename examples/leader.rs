//! Leader election. Run this in three terminals, then stop (Ctrl-C), suspend (Ctrl-Z) or kill the leader:
//!
//! ```sh
//! cargo run --example leader -- [URL] [EXPIRES_SECONDS]
//! ```
#![expect(clippy::print_stdout, reason = "it talks to a person")]

use std::error::Error;
use std::time::{Duration, UNIX_EPOCH};

use lockattr::{Leader, LockError, Locker, Wait};
use tokio::time::sleep;

const KEY: &str = "scheduler";

async fn schedule(leader: Leader) -> Result<(), LockError> {
    loop {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        leader.check()?;
        println!("{} leads with token {} at {now}", std::process::id(), leader.token());
        tokio::select! {
            () = sleep(Duration::from_millis(100)) => {}
            () = leader.shutdown_signal() => break,
        }
    }
    println!("{} steps down", std::process::id());
    Ok(())
}

async fn announce_leaders(locker: Locker) {
    let mut known = None;
    loop {
        if let Ok(Some(leader)) = locker.leader(KEY).await
            && known.replace(leader.pid) != Some(leader.pid)
        {
            println!("{} sees leader {}", std::process::id(), leader.pid);
        }
        sleep(Duration::from_millis(250)).await;
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let url = args.next().unwrap_or_else(|| "sqlite:locks.db".to_owned());
    let expires = Duration::from_secs(args.next().map_or(Ok(5), |seconds| seconds.parse())?);
    let locker = Locker::connect_with_retry(&url, Wait::Forever).await?;

    let mut campaign = tokio::spawn(locker.lock(KEY).metrics_name(KEY).expires(expires).lead(schedule));
    tokio::spawn(announce_leaders(locker.clone()));
    let outcome = tokio::select! {
        outcome = &mut campaign => outcome,
        _ = tokio::signal::ctrl_c() => {
            locker.shutdown(Duration::from_secs(10)).await;
            campaign.await
        }
    };
    outcome??.transpose()?;
    Ok(())
}
