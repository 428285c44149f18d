//! A batch that never returns, as on a dead connection, does not stop the outbox.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

include!("guide.rs");

const HUNG_BATCH: u32 = 2;
static BATCHES: AtomicU32 = AtomicU32::new(0);

async fn publish_batch() -> anyhow::Result<()> {
    if BATCHES.fetch_add(1, SeqCst) == HUNG_BATCH {
        std::future::pending::<()>().await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_work_resumes_after_a_batch_that_hangs() {
    let locks = lockattr::testing::isolate_paused();
    start_relay(&locks);
    start_relay(&locks);

    tokio::time::sleep(Duration::from_secs(25)).await;
    assert_eq!(BATCHES.load(SeqCst), HUNG_BATCH + 1, "the leader keeps its lock while it hangs");

    tokio::time::sleep(Duration::from_secs(35)).await;
    assert!(BATCHES.load(SeqCst) > 20, "{BATCHES:?}");
}
