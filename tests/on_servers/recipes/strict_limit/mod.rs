//! Callers that give up on a slow API, which keeps working on their requests.

use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use tokio::time::{sleep, timeout};

include!("guide.rs");

static WORKING: AtomicU32 = AtomicU32::new(0);
static PEAK: AtomicU32 = AtomicU32::new(0);

async fn call_geocoder(address: &str) -> anyhow::Result<()> {
    if address == "Nowhere" {
        return std::future::pending().await;
    }

    let server = tokio::spawn(async {
        PEAK.fetch_max(WORKING.fetch_add(1, SeqCst) + 1, SeqCst);
        sleep(Duration::from_secs(5)).await;
        WORKING.fetch_sub(1, SeqCst);
    });
    Ok(server.await?)
}

#[tokio::test(start_paused = true)]
async fn the_limit_holds_when_callers_give_up() {
    let _locks = lockattr::testing::isolate_paused();
    for _ in 0..20 {
        timeout(Duration::from_secs(1), geocode("Main Street".to_owned())).await.unwrap_err();
    }
    assert_eq!(PEAK.load(SeqCst), 3);
}

#[tokio::test(start_paused = true)]
async fn hung_calls_keep_their_permits_until_their_leases_end() {
    let locks = lockattr::testing::isolate_paused();
    let hang =
        async || geocode("Nowhere".to_owned()).await.unwrap_err().downcast::<lockattr::LockError>().unwrap();
    assert!(
        futures_util::future::join_all([hang(), hang(), hang()])
            .await
            .iter()
            .all(lockattr::LockError::is_lost)
    );

    assert!(hang().await.is_busy());
    sleep(Duration::from_secs(50)).await;
    assert!(locks.lock("geocoder").await.is_ok());
}
