// The code of the guide to leader election.

use std::time::Duration;

fn start_relay(locker: &lockattr::Locker) {
    let election = locker.lock("outbox").metrics_name("outbox").expires(Duration::from_secs(15));
    tokio::spawn(election.lead_forever(relay));
}

async fn relay(leader: lockattr::Leader) -> anyhow::Result<()> {
    // From here on, a shutdown lets the current batch finish.
    let mut shutdown = std::pin::pin!(leader.shutdown_signal());
    loop {
        // A batch that hangs must fail, or this process stays leader and does nothing.
        tokio::time::timeout(Duration::from_secs(30), publish_batch()).await??;
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
            () = &mut shutdown => return Ok(()),
        }
    }
}
