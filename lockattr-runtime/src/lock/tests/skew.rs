//! Calls with a schedule, on a store whose clock is behind this host's.

use std::sync::atomic::AtomicU64;

use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::log::Log;
use super::*;
use crate::{LockBuilder, Schedule};

/// A daily job that is scheduled for now, and how many seconds its store's clock is behind.
fn job_due_now() -> (LockBuilder, Arc<AtomicU64>) {
    job_with(|time| format!("{} {} {} * * *", time.second(), time.minute(), time.hour()))
}

/// The same for the expression that `schedule` derives from the current time.
fn job_with(schedule: fn(jiff::civil::DateTime) -> String) -> (LockBuilder, Arc<AtomicU64>) {
    let now = Timestamp::now();
    let started = tokio::time::Instant::now();
    let lag = Arc::new(AtomicU64::new(0));
    let expression = schedule(TimeZone::UTC.to_datetime(now));
    let store_lag = Arc::clone(&lag);
    let store = MemoryStore::with_clock(move || {
        let wall = now.duration_since(Timestamp::UNIX_EPOCH).unsigned_abs() + started.elapsed();
        (
            Moment::from_nanos(1) + started.elapsed(),
            wall.saturating_sub(Duration::from_secs(store_lag.load(Ordering::Relaxed))),
        )
    });
    let schedule = Schedule::with_time_zone(&expression, "UTC").expect("it is valid");
    let job = Locker::simulated(store, &SimMachine::new(1)).lock("k").once_per_schedule(schedule);
    (job.rerun_failed(true), lag)
}

async fn succeed(job: &LockBuilder) -> Result<(), LockError> {
    job.clone().run_fallible(async |_| Ok::<_, ()>(())).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_standby_does_not_wait_out_the_window_of_its_own_scheduled_time() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (job, lag) = job_due_now();
    lag.store(50, Ordering::Relaxed);
    succeed(&job).await.expect("the window is unused");
    let error = succeed(&job.wait(3600 * SECOND)).await.expect_err("the job has run");
    assert!(error.is_done(), "{error}");
    assert_eq!(log.text().matches("the store's clock differs").count(), 2, "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn the_previous_run_is_not_done_work_although_the_store_is_still_in_its_window() {
    let (job, lag) = job_due_now();
    lag.store(3600, Ordering::Relaxed);
    succeed(&job).await.expect("the previous window is unused");
    lag.store(50, Ordering::Relaxed);
    let error = succeed(&job).await.expect_err("the store's window is used");
    assert!(error.is_busy() && !error.is_done(), "{error}");
    succeed(&job.wait(3600 * SECOND)).await.expect("it waits for the store's clock");
}

#[tokio::test(start_paused = true)]
async fn skew_within_the_allowance_is_silent() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let (job, lag) = job_due_now();
    lag.store(20, Ordering::Relaxed);
    succeed(&job).await.expect("the window is unused");
    assert!(succeed(&job).await.is_err_and(|error| error.is_done()));
    assert!(!log.text().contains("WARN"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_window_used_with_a_longer_or_shorter_period_is_warned_of() {
    for period in [120 * SECOND, 366 * 86_400 * SECOND] {
        let log = Log::default();
        let _default = tracing::subscriber::set_default(log.clone());
        let (job, _) = job_due_now();
        let other = job.clone().options(crate::LockOptions::default()).once_per(period).rerun_failed(true);
        succeed(&other).await.expect("the window is unused");
        succeed(&job).await.expect_err("the window is used");
        assert_eq!(log.text().matches("another schedule").count(), 1, "{}", log.text());
        let holder = format!("has used the window, in process {} on", std::process::id());
        assert!(log.text().contains(&holder), "{}", log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_longer_wait_is_advised_only_if_the_schedule_allows_one() {
    for (wait, is_advised) in [(Wait::AtMost(SECOND), true), (Wait::Forever, false)] {
        let (job, _) = job_with(|time| format!("{} {}/10 * * * *", time.second(), time.minute() % 10));
        let other = job.clone().options(crate::LockOptions::default()).expires(3_600 * SECOND);
        let _guard = other.rerun_failed(true).once_per(SECOND).acquire().await.expect("it is free");
        let text = succeed(&job.wait(wait)).await.expect_err("it is held").to_string();
        assert_eq!(text.contains("increase `wait`"), is_advised, "{text}");
        assert_eq!(text.contains("next scheduled time"), !is_advised, "{text}");
    }
}
