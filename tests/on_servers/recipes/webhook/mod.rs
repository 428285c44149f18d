//! Redeliveries during a delivery that fails.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use futures_util::FutureExt as _;
use tokio::sync::Notify;

include!("guide.rs");

static RUNS: AtomicU32 = AtomicU32::new(0);
static STARTED: Notify = Notify::const_new();
static FAIL: Notify = Notify::const_new();

async fn apply(_event_id: &str) -> anyhow::Result<()> {
    if RUNS.fetch_add(1, SeqCst) > 0 {
        return Ok(());
    }
    STARTED.notify_one();
    FAIL.notified().await;
    anyhow::bail!("the database is away")
}

#[tokio::test]
async fn no_delivery_is_acknowledged_before_one_has_succeeded() {
    let _locks = lockattr::testing::isolate();
    let deliver = || Box::pin(handle("7".to_owned()));
    // The sender gives up on its first delivery.
    tokio::select! {
        result = deliver() => panic!("{result:?}"),
        () = STARTED.notified() => {}
    }
    assert!(deliver().await.unwrap_err().downcast::<lockattr::LockError>().unwrap().is_busy());

    let mut waiting = deliver();
    assert!((&mut waiting).now_or_never().is_none());
    FAIL.notify_one();
    waiting.await.unwrap();
    assert_eq!(RUNS.load(SeqCst), 2);
    deliver().await.unwrap();
    assert_eq!(RUNS.load(SeqCst), 2);
}
