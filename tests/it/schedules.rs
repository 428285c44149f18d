//! What a scheduled job takes from its process: the time zone, and somewhere to report a failure.

use std::process::Command;
use std::time::Duration;

use lockattr::store::MemoryStore;
use lockattr::{Locker, Schedule};
use tracing::level_filters::LevelFilter;

const CHILD_ENV: &str = "LOCKATTR_TEST_SCHEDULES";

/// Runs `test` again in a child process, which must pass. Returns its stderr.
fn run_child(test: &str, role: &str, zone: &str) -> String {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["--exact", &format!("schedules::{test}"), "--nocapture"])
        .env(CHILD_ENV, role)
        .env("TZ", zone);
    let output = command.output().unwrap();
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stdout).contains("1 passed"),
        "{output:?}"
    );
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_schedule_needs_its_zone_unless_the_host_is_on_utc() {
    let Ok(role) = std::env::var(CHILD_ENV) else {
        for (role, zone) in [("utc", "UTC0"), ("other", "EET-2"), ("other", "GMT0BST,M3.5.0/1,M10.5.0")] {
            run_child("a_schedule_needs_its_zone_unless_the_host_is_on_utc", role, zone);
        }
        return;
    };
    let utc = Schedule::new("CRON_TZ=UTC @daily").unwrap();
    match Schedule::new("@daily") {
        Ok(schedule) => assert_eq!(
            (&*role, schedule.next_after(std::time::UNIX_EPOCH)),
            ("utc", utc.next_after(std::time::UNIX_EPOCH))
        ),
        Err(error) => {
            assert!(
                role == "other" && error.to_string().contains("name the schedule's time zone"),
                "{error}"
            );
        }
    }
    Schedule::new("*/15 * * * *").unwrap();
    let own = Schedule::with_time_zone("@daily", "system").unwrap();
    assert_eq!(format!("{own:#}").parse(), Ok(own.clone()));
    assert!(role == "utc" || own != utc);
}

#[tokio::test]
async fn a_failure_that_no_subscriber_takes_goes_to_stderr() {
    let Ok(role) = std::env::var(CHILD_ENV) else {
        let stderr = |role| run_child("a_failure_that_no_subscriber_takes_goes_to_stderr", role, "UTC0");
        for role in ["no subscriber", "filtered", "awaiting a rerun"] {
            let text = stderr(role);
            let [stopped, failed] = text.lines().collect::<Vec<_>>()[..] else { panic!("{role}: {text}") };
            assert!(stopped.starts_with("lockattr: the scheduled job `invalid` has stopped: "), "{text}");
            assert!(
                failed.contains("`report` failed for 20") && failed.ends_with(": the disk is full"),
                "{text}"
            );
        }
        assert_eq!(stderr("logged"), "");
        return;
    };
    if let Some(level) = [("logged", LevelFilter::ERROR), ("filtered", LevelFilter::OFF)]
        .iter()
        .find(|(name, _)| *name == role)
    {
        tracing_subscriber::fmt().with_max_level(level.1).with_writer(std::io::sink).init();
    }
    let locker = Locker::new(MemoryStore::new());
    let now = jiff::tz::TimeZone::UTC.to_datetime(jiff::Timestamp::now() + Duration::from_secs(3));
    let due = Schedule::new(&format!("{} {} {} * * *", now.second(), now.minute(), now.hour())).unwrap();
    locker.lock("invalid").read(true).on_schedule(due.clone(), async |_| anyhow::Ok(())).await.unwrap_err();

    let has_run = tokio::sync::Notify::new();
    let request =
        locker.lock("report").rerun_failed(role == "awaiting a rerun").wait(Duration::from_secs(3_600));
    let job = request.on_schedule(due, async |_| {
        has_run.notify_one();
        Err(anyhow::anyhow!("the disk is full"))
    });
    let stop = async {
        has_run.notified().await;
        locker.shutdown(Duration::from_secs(30)).await
    };
    tokio::join!(job, stop).0.unwrap();
}

#[tokio::test]
async fn a_run_that_is_dropped_goes_to_stderr_too() {
    if std::env::var_os(CHILD_ENV).is_none() {
        let text = run_child("a_run_that_is_dropped_goes_to_stderr_too", "child", "UTC0");
        assert!(text.contains("`report` failed for") && text.contains("dropped during the run"), "{text}");
        return;
    }
    let has_begun = tokio::sync::Notify::new();
    let request = Locker::new(MemoryStore::new()).lock("report");
    let job = request.on_schedule(Schedule::new("*/2 * * * * *").unwrap(), async |_| {
        has_begun.notify_one();
        std::future::pending::<anyhow::Result<()>>().await
    });
    tokio::select! {
        result = job => panic!("{result:?}"),
        () = has_begun.notified() => {}
    }
}
