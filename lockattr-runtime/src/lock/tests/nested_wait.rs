//! A nested call's `wait` counts against its caller's `max_hold`.

use std::future::pending;

use super::log::Log;
use super::*;

const WARNING: &str = "exceeds its caller's `max_hold`";

#[tokio::test(start_paused = true)]
async fn a_wait_that_exceeds_it_is_logged_once_per_call_site() {
    let ((locker, _), log) = (locker(), Log::default());
    let _subscriber = tracing::subscriber::set_default(log.clone());
    for (max_hold, wait, warnings) in [(None, 90, 0), (Some(20), 5, 0), (Some(20), 90, 1), (Some(20), 90, 1)]
    {
        let outer =
            max_hold.into_iter().fold(locker.lock("order"), |outer, limit| outer.max_hold(limit * SECOND));
        let inner = locker.lock("token").wait(wait * SECOND).run(async |_| ());
        let nested = outer.run(async |_| locker.lock("between").run(async |_| inner.await).await).await;
        assert!(matches!(nested, Ok(Ok(Ok(())))));
        assert_eq!(log.text().matches(WARNING).count(), warnings, "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn the_loss_names_the_key_that_blocked_the_body() {
    for is_blocked in [true, false] {
        let ((locker, _), log) = (locker(), Log::default());
        let _subscriber = tracing::subscriber::set_default(log.clone());
        let _blocker = locker.lock("token").acquire().await.expect("it is free");
        let wait = if is_blocked { 90 * SECOND } else { SECOND };
        let call = locker.lock("order").max_hold(20 * SECOND).run(async |_| {
            drop(locker.lock_many(["free", "token"]).wait(wait).await);
            pending::<()>().await;
        });
        let error = call.await.expect_err("it reaches the limit").to_string();

        assert_eq!(
            error.contains("`max_hold` limit while it was waiting for `token`"),
            is_blocked,
            "{error}"
        );
        assert_eq!(log.text().contains("awaited=\"token\""), is_blocked, "{}", log.text());
    }
}
