//! How many releases the releaser sends, and when it stops.

use tokio::time::{sleep, timeout};

use super::log::Log;
use super::*;
use crate::LockBuilder;
use crate::error::WINDOW_MAY_BE_USED_WARNING;
use crate::lock::state::release_limiter::ReleaseLimiter;
use crate::store::{Fault, Faults, Verb};

const MINUTE: Duration = Duration::from_secs(60);

/// Cancels `request` before its response. The store has applied it if `is_granted`.
async fn abandon(request: LockBuilder, faults: &Faults, is_granted: bool) {
    faults.once(Verb::Acquire, if is_granted { Fault::LateAnswer(MINUTE) } else { Fault::Hang });
    timeout(Duration::from_millis(1), request.acquire()).await.expect_err("there is no response");
}

async fn releases_within(span: Duration, faults: &Faults) -> usize {
    let before = faults.calls(Verb::Release);
    sleep(span).await;
    faults.calls(Verb::Release) - before
}

#[tokio::test(start_paused = true)]
async fn ten_checks_for_a_late_grant_cover_the_lease_and_its_lock_delay() {
    let (locker, store) = faulty_locker();
    let faults = store.faults();
    abandon(locker.clone().lock_delay(10 * MINUTE).lock("k").expires(10 * MINUTE), &faults, false).await;
    assert_eq!(releases_within(19 * MINUTE, &faults).await, 10);
    assert_eq!(locker.inner.release_limiter.task_count(), 1);
    assert_eq!(releases_within(60 * MINUTE, &faults).await, 1);
    assert_eq!(locker.inner.release_limiter.task_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn checks_outlast_the_lease_only_while_a_window_may_be_wasted() {
    for (is_granted, rerun_failed, continues) in
        [(false, false, true), (true, false, false), (false, true, false)]
    {
        let (locker, store) = faulty_locker();
        let faults = store.faults();
        abandon(locker.lock("k").once_per(600 * MINUTE).rerun_failed(rerun_failed), &faults, is_granted)
            .await;
        sleep(2 * MINUTE).await;
        assert_eq!(
            releases_within(60 * MINUTE, &faults).await > 0,
            continues,
            "{is_granted}, {rerun_failed}"
        );
        assert_eq!(releases_within(600 * MINUTE, &faults).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_window_that_cannot_be_reopened_is_logged_once() {
    let log = Log::default();
    let (locker, store) = faulty_locker();
    let faults = store.faults();
    let _log = tracing::subscriber::set_default(log.clone());
    faults.always(Verb::Release, Fault::Refuse);
    abandon(locker.lock("job").once_per(MINUTE), &faults, true).await;
    abandon(locker.lock("plain"), &faults, true).await;
    sleep(5 * SECOND).await;
    assert_eq!(log.text().matches(WINDOW_MAY_BE_USED_WARNING).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn many_failing_releases_slow_down_unless_their_locks_were_held() {
    for (was_held, expected) in [(true, 3000..5000), (false, 1000..2000)] {
        let (locker, store) = faulty_locker();
        let faults = store.faults();
        faults.always(Verb::Release, Fault::Refuse);
        for request in (0..200).map(|key| locker.lock(key.to_string())) {
            if was_held { drop(request.await.unwrap()) } else { abandon(request, &faults, true).await }
        }
        sleep(5 * SECOND).await;
        let releases = releases_within(10 * SECOND, &faults).await;
        assert!(expected.contains(&releases), "{was_held}: {releases}");
    }
}

#[tokio::test(start_paused = true)]
async fn fewer_checks_run_at_once_beside_other_releases() {
    for (others_are_pending, expected) in [(false, 8), (true, 2)] {
        let limiter = ReleaseLimiter::default();
        let mut permits = Vec::new();
        for _ in 0..10 {
            permits.extend(
                timeout(SECOND, limiter.acquire_late_grant_check_permit(others_are_pending))
                    .await
                    .ok()
                    .flatten(),
            );
        }
        assert_eq!(permits.len(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_logs_one_outcome() {
    for (is_forced, fault, expected) in [
        (false, None, [1, 0]),
        (true, None, [0, 1]),
        (false, Some(Fault::LoseAnswer), [1, 0]),
        (false, Some(Fault::Refuse), [1, 0]),
    ] {
        let log = Log::default();
        let (locker, store) = faulty_locker();
        let faults = store.faults();
        let _log = tracing::subscriber::set_default(log.clone());

        let guard = locker.lock("k").min_hold(MINUTE).rerun_failed(true).await.unwrap();
        guard.mark_success();

        if is_forced {
            locker.force_release("k", guard.token()).await.unwrap();
        }
        if let Some(fault) = fault {
            faults.once(Verb::Release, fault);
        }
        drop(guard);
        sleep(5 * SECOND).await;

        let text = log.text();
        assert_eq!(
            ["kept for its minimum hold", "lock lost, but"].map(|words| text.matches(words).count()),
            expected,
            "{text}"
        );
        assert_eq!(text.contains("may run again"), is_forced, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_ten_thousandth_task_gives_up_its_window() {
    for (other_tasks, continues) in [(9_998, true), (9_999, false)] {
        let (locker, store) = faulty_locker();
        let faults = store.faults();
        (0..other_tasks).for_each(|_| locker.inner.release_limiter.on_task_started());
        abandon(locker.lock("k").once_per(600 * MINUTE), &faults, false).await;
        sleep(2 * MINUTE).await;
        assert_eq!(releases_within(60 * MINUTE, &faults).await > 0, continues, "{other_tasks}");
    }
}
