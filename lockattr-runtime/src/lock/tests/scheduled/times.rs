//! When runs start.

use std::sync::Mutex;

use super::*;
use crate::testing::isolate_paused_at;

/// Spawns a job, and collects the scheduled time of each run, and how late it has started.
fn record_starts(request: LockBuilder, schedule: Schedule) -> Arc<Mutex<Vec<(SystemTime, Duration)>>> {
    let starts = Arc::<Mutex<Vec<_>>>::default();
    let (list, env) = (Arc::clone(&starts), Arc::clone(&request.locker().inner.env));
    tokio::spawn(request.on_schedule(schedule, async move |run: ScheduledRun| {
        let delay = env.wall().duration_since(run.time())?;
        list.lock().expect("no panic").push((run.time(), delay));
        Ok::<_, std::time::SystemTimeError>(())
    }));
    starts
}

#[tokio::test(start_paused = true)]
async fn a_day_of_paused_time_has_each_run_even_across_a_clock_change() {
    for (date, schedule, runs) in [
        ("2027-01-10T23:59:00Z", "@hourly", 24),
        ("2027-01-10T23:59:00Z", "@every 90m", 16),
        ("2027-03-27T22:59:00Z", "CRON_TZ=Europe/Berlin 30 2 * * *", 1),
        ("2027-10-30T21:59:00Z", "CRON_TZ=Europe/Berlin 30 2 * * *", 1),
        ("2027-10-30T21:59:00Z", "CRON_TZ=Europe/Berlin 30 * * * *", 24),
    ] {
        let fixture = Fixture::new();
        let date: Timestamp = date.parse().expect("it is valid");
        let locks = isolate_paused_at(date.try_into().expect("it is valid"));
        let zone = if schedule.starts_with('@') { "CRON_TZ=UTC " } else { "" };
        let starts =
            record_starts(locks.lock("k"), format!("{zone}{schedule}").parse().expect("it is valid"));
        sleep(24 * HOUR).await;

        let starts = starts.lock().expect("no panic").clone();
        assert!(
            starts.len() == runs && starts.iter().all(|(_, delay)| *delay < SECOND),
            "{schedule}: {starts:?}"
        );
        fixture.assert_silent();
        locks.shutdown(SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn jitter_spreads_a_thousand_jobs_evenly_within_half_of_their_wait() {
    let fixture = Fixture::new();
    let start = |key| {
        record_starts(fixture.locker.lock(format!("sync:{key}")).jitter(10 * HOUR), parse("31 * * * *"))
    };
    let jobs: Vec<_> = (0..1000).map(start).collect();
    sleep(110 * 60 * SECOND).await;

    let mut tenths = [0; 10];
    for starts in jobs {
        let [(_, first), (_, second)] = starts.lock().expect("no panic")[..] else { panic!("it runs twice") };
        assert!(first.abs_diff(second) < SECOND);
        tenths[usize::try_from(first.as_secs() / 177).expect("it fits")] += 1;
    }
    assert!(tenths.iter().all(|count| (70..130).contains(count)), "{tenths:?}");
}

#[tokio::test(start_paused = true)]
async fn a_process_that_starts_during_the_delay_runs_on_time_even_without_a_wait() {
    let fixture = Fixture::new();
    // The SHA-256 of "abc" starts with 0xba78, which is 72.8% of the range.
    let request = fixture.locker.lock("abc").jitter(1000 * SECOND).wait(Duration::ZERO);
    let starts = record_starts(request, daily_at(start() - 300 * SECOND));
    sleep(HOUR).await;

    let delays: Vec<_> = starts.lock().expect("no panic").iter().map(|(_, delay)| delay.as_secs()).collect();
    assert_eq!(delays, [728]);
}
