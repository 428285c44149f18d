//! Thirty requests need a token, while its provider fails and after it has recovered.
#![expect(clippy::unused_async, reason = "the functions stand for a database")]

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

include!("guide.rs");

static TOKEN: OnceLock<String> = OnceLock::new();
static FAILED_UNTIL: OnceLock<Instant> = OnceLock::new();
static REQUESTS: AtomicU32 = AtomicU32::new(0);

/// Only account 7 needs the provider.
async fn saved_token(account: u64) -> anyhow::Result<Option<String>> {
    Ok(if account == 7 { TOKEN.get().cloned() } else { Some("token".to_owned()) })
}

async fn save_token(_account: u64, token: &str) -> anyhow::Result<()> {
    TOKEN.set(token.to_owned()).map_err(anyhow::Error::msg)
}

async fn has_saved_failure(_account: u64) -> anyhow::Result<bool> {
    Ok(FAILED_UNTIL.get().is_some_and(|until| Instant::now() < *until))
}

async fn save_failure(_account: u64, ttl: Duration) -> anyhow::Result<()> {
    FAILED_UNTIL.set(Instant::now() + ttl).unwrap();
    Ok(())
}

async fn request_token(_account: u64) -> anyhow::Result<String> {
    sleep(Duration::from_secs(1)).await;
    anyhow::ensure!(REQUESTS.fetch_add(1, SeqCst) > 0, "the provider is down");
    Ok("token".to_owned())
}

#[tokio::test(start_paused = true)]
async fn waiters_share_a_failure_and_then_a_token() {
    let _locks = lockattr::testing::isolate_paused();
    let stampede = || join_all((0..30).map(|_| refresh(7)));

    assert!(stampede().await.iter().all(Result::is_err));
    assert_eq!(REQUESTS.load(SeqCst), 1);

    sleep(Duration::from_secs(5)).await;
    assert!(stampede().await.iter().all(Result::is_ok));
    assert_eq!(REQUESTS.load(SeqCst), 2);
}

/// With the options of the tutorial's payment. It charges for two seconds.
#[lockattr::distributed_lock(key = "order:{order}", wait = 10, on_cancel = finish, max_hold = 20)]
async fn pay(order: u64) -> anyhow::Result<()> {
    refresh(8).await?;
    sleep(Duration::from_secs(2)).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_crashed_refresh_stops_no_payment_halfway() {
    let locks = lockattr::testing::isolate_paused();
    let _crashed_host = locks.lock("oauth:8").renew(false).await.unwrap();
    let payment = async |order| {
        sleep(Duration::from_secs(order)).await;
        pay(order).await.map_err(|error| error.downcast::<lockattr::LockError>().unwrap())
    };
    let results = join_all((0..70).map(payment)).await;
    assert!(results.iter().all(|result| result.as_ref().err().is_none_or(lockattr::LockError::is_busy)));
    assert!(results[0].is_err() && results[69].is_ok());
}
