//! A missed job that is run by hand.

use std::time::SystemTime;

use lockattr::LockError;

use super::daily_in;

include!("guide.rs");

async fn write_report(time: SystemTime) -> anyhow::Result<()> {
    tokio::task::yield_now().await;
    assert_eq!(time.elapsed()?.as_secs() / 3600, 5);
    Ok(())
}

#[tokio::test]
async fn a_run_by_hand_is_recorded_and_never_uses_the_next_window() {
    let locker = Locker::connect("memory:").await.unwrap();
    let error = run_missed_report(&locker, daily_in(25)).await.unwrap_err();
    assert!(matches!(error.downcast_ref(), Some(LockError::InvalidOptions { .. })), "{error}");

    let nightly = daily_in(-5 * 3600);
    run_missed_report(&locker, nightly.clone()).await.unwrap();
    let error = run_missed_report(&locker, nightly).await.unwrap_err();
    assert!(error.downcast::<LockError>().unwrap().is_done());
}
