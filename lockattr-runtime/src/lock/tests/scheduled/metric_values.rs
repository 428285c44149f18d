//! The metrics of each job.

use super::*;
use crate::lock::tests::metric_values::SummingRecorder;
use crate::rt::future::BoxFuture;
use crate::store::contract::{Occasion, ServerMonitor};

fn runs(sums: &SummingRecorder, job: &str) -> [u64; 3] {
    ["succeeded", "failed", "cancelled"]
        .map(|outcome| sums.count("lockattr_job_runs_total", &format!("{job}{outcome}")))
}

/// How long ago the job's last success was.
fn success_age(sums: &SummingRecorder, job: &str) -> Option<Duration> {
    let bits = sums.count("lockattr_job_last_success_timestamp_seconds", job);
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs_f64(f64::from_bits(bits));
    (bits != 0).then(|| {
        SystemTime::try_from(start() + SECOND).expect("it is valid").duration_since(time).unwrap_or_default()
    })
}

#[tokio::test(start_paused = true)]
async fn each_job_counts_its_own_runs() {
    let sums = SummingRecorder::default();
    let _recorder = metrics_0_24::set_default_local_recorder(&sums);
    let fixture = Fixture::new();
    let request = |key: &str| fixture.locker.lock(key).wait(HOUR);

    fixture.spawn(request("later"), daily_at(start() + HOUR), async |_| Ok(()));
    fixture.spawn(request("tenant:7").label("tenants"), due_now(), async |_| Ok(()));
    fixture.spawn(request("error"), due_now(), async |_| Err("no data"));
    fixture.spawn(request("panic"), due_now(), async |_| std::panic::resume_unwind(Box::new("a bad row")));
    fixture.spawn(request("hang").max_hold(SECOND), due_now(), |_| pending());
    let dropped = fixture.spawn(request("dropped"), due_now(), |_| pending());

    fixture.until(|it| it.runs() == 5 && it.count(GAVE_UP) == 3).await;
    let running = |job| f64::from_bits(sums.count("lockattr_job_running", job)) > 0.5;
    assert_eq!(["dropped", "tenants", "panic", "hang"].map(running), [true, false, false, false]);
    dropped.abort();
    dropped.await.expect_err("it was aborted");

    assert!(sums.sums.lock().expect("no panic").keys().any(|(_, labels)| labels == "laterfailed"));
    for (job, expected) in [
        ("later", [0, 0, 0]),
        ("tenants", [1, 0, 0]),
        ("error", [0, 1, 0]),
        ("panic", [0, 1, 0]),
        ("hang", [0, 1, 0]),
        ("dropped", [0, 0, 1]),
    ] {
        assert_eq!(
            (runs(&sums, job), success_age(&sums, job).is_some()),
            (expected, job == "tenants"),
            "{job}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_reports_only_a_recorded_success_and_dates_it_back() {
    for rerun_failed in [false, true] {
        let sums = SummingRecorder::default();
        let _recorder = metrics_0_24::set_default_local_recorder(&sums);
        let fixture = Fixture::new();
        let schedule = daily_at(start() - HOUR);
        let request = fixture.locker.lock("k").rerun_failed(rerun_failed).wait(2 * HOUR);
        let earlier =
            request.clone().once_per_schedule(schedule.clone()).run_fallible(async |_| Ok::<_, ()>(()));
        assert!(matches!(earlier.await, Ok(Ok(()))));
        fixture.spawn(request, schedule, async |_| Ok(()));
        sleep(SECOND).await;
        assert_eq!(runs(&sums, "k"), [0; 3]);
        assert_eq!(success_age(&sums, "k").map(|age| age.as_secs() / 3600), rerun_failed.then_some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_counts_an_outage_until_it_can_read_again() {
    // A job that is due at its start first reads whether to catch up.
    for due_in in [0, 5] {
        let sums = SummingRecorder::default();
        let _recorder = metrics_0_24::set_default_local_recorder(&sums);
        let fixture = Fixture::new();
        let _other_holder = fixture.other().lock("k").await.expect("it is free");
        fixture.store.faults().always(Verb::Inspect, Fault::Refuse);
        fixture.spawn(fixture.locker.lock("k"), daily_at(start() + due_in * SECOND), async |_| Ok(()));
        for _ in 0..5 {
            sleep(120 * SECOND).await;
            assert!(sums.gauge("lockattr_store_outages") > 0.5, "{due_in}");
        }

        fixture.store.faults().heal();
        sleep(60 * SECOND).await;
        assert!(sums.gauge("lockattr_store_outages") < 0.5, "{due_in}");
        assert_eq!(
            ["store unavailable", "store recovered"].map(|line| fixture.log.text().matches(line).count()),
            [1, 1]
        );
    }
}

/// The signal must not change which nested calls a shutdown admits.
#[tokio::test(start_paused = true)]
async fn a_run_whose_nested_job_was_left_to_its_rerun_is_no_success() {
    for (rerun_failed, expected) in [(false, [1, 0, 0]), (true, [0, 1, 0])] {
        let sums = SummingRecorder::default();
        let _recorder = metrics_0_24::set_default_local_recorder(&sums);
        let fixture = Fixture::new();
        let nested = fixture.locker.lock("nested").once_per(HOUR);
        let started = Arc::clone(&fixture.runs);
        let body = async move |run: ScheduledRun| {
            started.fetch_add(1, Ordering::SeqCst);
            run.shutdown_signal().await;
            assert_eq!(nested.run(async |_| ()).await.is_err(), rerun_failed);
            Ok::<_, LockError>(())
        };
        let job = tokio::spawn(
            fixture.locker.lock("k").rerun_failed(rerun_failed).wait(HOUR).on_schedule(due_now(), body),
        );
        fixture.until(|it| it.runs() == 1).await;
        fixture.shut_down(job).await;
        assert_eq!((runs(&sums, "k"), fixture.count("panicked")), (expected, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_time_has_no_success_until_it_is_made_up_for() {
    let sums = SummingRecorder::default();
    let _recorder = metrics_0_24::set_default_local_recorder(&sums);
    let fixture = pauses::paused_fixture().await;
    let request = fixture.locker.lock("k").rerun_failed(true);
    let schedule = due_now();

    fixture.spawn(request.clone().wait(8 * SECOND), schedule.clone(), async |_| Ok(()));
    fixture.until(|it| it.count(pauses::PAUSED) == 1).await;
    assert_eq!((runs(&sums, "k"), success_age(&sums, "k")), ([0; 3], None));

    assert!(fixture.locker.resume("k").await.is_ok());
    for result in [Err(()), Ok(())] {
        let run = request.clone().run_missed(schedule.clone(), async |_| result);
        assert_eq!(run.await.expect("it is free"), result);
        assert_eq!(success_age(&sums, "k").is_some(), result.is_ok());
    }
}

/// A server whose check for a restart fails until this time.
#[derive(Debug)]
struct UncheckableUntil(tokio::time::Instant);

impl ServerMonitor for UncheckableUntil {
    fn known_grace(&self, _: &Lease, _: Occasion) -> Option<Duration> {
        Some(Duration::ZERO)
    }

    fn check<'a>(&'a self, _: &'a [&'a Lease], _: Occasion) -> BoxFuture<'a, Result<Duration, StoreError>> {
        let works = self.0 <= tokio::time::Instant::now();
        Box::pin(
            async move { works.then_some(Duration::ZERO).ok_or_else(|| StoreError::refused("no check")) },
        )
    }

    fn changed_at(&self) -> Moment {
        Moment::from_nanos(0)
    }

    fn time_to_confirm(&self, _: &Lease, _: Moment) -> Option<Duration> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn a_catch_up_counts_an_outage_while_only_its_check_for_a_restart_fails() {
    let sums = SummingRecorder::default();
    let _recorder = metrics_0_24::set_default_local_recorder(&sums);
    let fixture = Fixture::new();
    let monitor = Arc::new(UncheckableUntil(tokio::time::Instant::now() + 150 * SECOND));
    fixture.locker.inner.monitor.set(monitor).expect("a memory store has none");
    fixture.spawn(fixture.locker.lock("k"), due_now(), async |_| Ok(()));

    for expected in [(true, 0), (false, 1)] {
        sleep(120 * SECOND).await;
        assert_eq!((sums.gauge("lockattr_store_outages") > 0.5, fixture.runs()), expected);
    }
    assert_eq!(
        ["store unavailable", "store recovered"].map(|line| fixture.log.text().matches(line).count()),
        [1, 1]
    );
}
