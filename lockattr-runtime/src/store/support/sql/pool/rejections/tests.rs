use tokio::time::sleep;

use super::*;

const LOGIN_TIME: Duration = Duration::from_millis(100);

/// Returns whether the login was sent.
async fn log_in(rejections: &Rejections, is_accepted: bool) -> bool {
    let Ok(_turn) = rejections.wait_for_turn().await else { return false };
    sleep(LOGIN_TIME).await;
    if is_accepted {
        rejections.reset();
    } else {
        rejections.record(&StoreError::refused("the server is full"));
    }
    true
}

/// Checks that every login of the first second is sent, and the next is not.
async fn start_streak(rejections: &Rejections) {
    for _ in 0..=10 {
        assert!(log_in(rejections, false).await);
    }
    assert!(!log_in(rejections, false).await);
}

#[tokio::test(start_paused = true)]
async fn a_success_or_a_quiet_second_ends_the_streak() {
    let rejections = Rejections::default();
    start_streak(&rejections).await;

    sleep(MIN_STREAK).await;
    start_streak(&rejections).await;

    sleep(REUSE_TIME).await;
    assert!(log_in(&rejections, true).await);
    start_streak(&rejections).await;
}

#[tokio::test(start_paused = true)]
async fn one_login_finds_out_for_the_others() {
    let rejections = Rejections::default();
    start_streak(&rejections).await;

    for is_accepted in [false, true] {
        sleep(REUSE_TIME).await;
        let sent = tokio::join!(log_in(&rejections, is_accepted), log_in(&rejections, is_accepted));
        assert_eq!(sent, (true, is_accepted));
    }
}

#[tokio::test(start_paused = true)]
async fn a_login_that_hangs_blocks_no_other() {
    let rejections = Rejections::default();
    start_streak(&rejections).await;
    sleep(REUSE_TIME).await;

    let hanging = rejections.wait_for_turn().await;
    assert!(matches!(hanging, Ok(Some(_))));
    assert!(log_in(&rejections, true).await);
}
