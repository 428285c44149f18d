//! A run that hangs, is dropped or is released by force is noticed, and a failing job can outlast an outage.

use super::*;

const DROPPED: &str = "dropped during a run";

#[tokio::test(start_paused = true)]
async fn a_hung_run_warns_once_unless_it_has_a_max_hold() {
    let fixture = Fixture::new();
    let every_second = Schedule::with_time_zone("* * * * * *", "UTC").expect("it is valid");
    for request in [fixture.locker.lock("unbounded"), fixture.locker.lock("limited").max_hold(HOUR)] {
        fixture.spawn(request, every_second.clone(), |_| pending());
    }
    fixture.until(|it| it.runs() == 2 && it.count(STILL_GOING) > 0).await;
    sleep(3 * SECOND).await;
    assert_eq!(fixture.count(STILL_GOING), 1);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_is_dropped_during_a_run_warns_unless_a_shutdown_has() {
    for shuts_down in [false, true] {
        let fixture = Fixture::new();
        let schedule = due_now();
        let job = fixture.spawn(fixture.locker.lock("k").wait(HOUR), schedule.clone(), |_| pending());
        fixture.until(|it| it.runs() == 1).await;
        let standby = fixture.spawn(fixture.other().lock("k").wait(HOUR), schedule, |_| pending());
        sleep(SECOND / 2).await;
        if shuts_down {
            fixture.locker.shutdown(Duration::ZERO).await;
        }
        for task in [standby, job] {
            task.abort();
            task.await.expect_err("it was aborted");
        }
        assert_eq!([fixture.count(if shuts_down { UNFINISHED } else { DROPPED }), fixture.count("")], [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn max_runs_sets_the_number_of_runs_and_needs_on_schedule() {
    for max_runs in [1, 4] {
        let fixture = Fixture::new();
        let request = fixture.locker.lock("k").rerun_failed(true).wait(20 * SECOND).max_runs(max_runs);
        let error = request.clone().once_per(HOUR).acquire().await.expect_err("it runs once");
        assert!(error.to_string().contains("requires `on_schedule`"), "{error}");
        let job = fixture.spawn(request, due_now(), async |_| Err("maintenance"));
        fixture.until(|it| it.count(GAVE_UP) == 1).await;
        fixture.shut_down(job).await;
        assert_eq!(fixture.runs(), max_runs);
        if max_runs == 1 {
            assert_eq!(fixture.count("max_runs=1 advice=\"raise `max_runs`"), 1, "{}", fixture.log.text());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_release_cancels_the_run_until_its_window_is_reopened() {
    let fixture = Fixture::new();
    let schedule = due_now();
    let request = || fixture.other().lock("k").rerun_failed(true).wait(HOUR);
    let crashed =
        request().once_per_schedule(schedule.clone()).expires(HOUR).acquire().await.expect("it is free");
    fixture.locker.force_release("k", crashed.token()).await.expect("the store is up");
    for _ in 0..2 {
        fixture.spawn(request(), schedule.clone(), async |_| Ok(()));
    }
    let leaving =
        fixture.spawn(fixture.locker.lock("k").rerun_failed(true).wait(HOUR), schedule, async |_| Ok(()));
    fixture.until(|it| it.count(GAVE_UP) == 3).await;
    fixture.shut_down(leaving).await;
    let calls = |verb| fixture.store.faults().calls(verb);
    let before = [Verb::Acquire, Verb::Inspect].map(calls);
    fixture.until(|_| calls(Verb::Inspect) > before[1]).await;
    assert_eq!((fixture.runs(), calls(Verb::Acquire)), (0, before[0]));

    fixture.other().reopen("k").await.expect("the store is up");
    sleep(10 * SECOND).await;
    assert_eq!((fixture.runs(), fixture.count(UNFINISHED), fixture.count("")), (1, 1, 4));
}

/// Restarts without its data when it gets a request after `forgets` is set.
#[derive(Clone, Debug)]
struct Forgetting {
    inner: MemoryStore,
    forgets: Arc<AtomicBool>,
}

impl crate::store::Store for Forgetting {
    crate::__forward_store!(inner: info supports renew release inspect list collect audit administer);

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        if !self.forgets.swap(false, Ordering::SeqCst) {
            return self.inner.acquire(request).await;
        }
        let operator = Locker::simulated(self.inner.clone(), &SimMachine::new(2));
        let record = operator.inspect("k").await.expect("it is up").expect("it is held");
        operator.force_release("k", record.token).await.expect("it is up");
        operator.reopen("k").await.expect("it is up");
        Err(StoreError::grace(SECOND / 10))
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_repeats_a_forgotten_run_only_with_rerun_failed() {
    for rerun_failed in [false, true] {
        let fixture = Fixture::new();
        let store = Forgetting { inner: store_with_runs(48 * HOUR), forgets: Arc::default() };
        let schedule = due_now();
        let request = || {
            let request = fixture.other_on(store.clone()).lock("k").once_per_schedule(schedule.clone());
            request.rerun_failed(rerun_failed).wait(HOUR)
        };
        let _run = request().await.expect("it is free");
        let standby = tokio::spawn(request().run_fallible(async |_| Ok::<_, ()>(())));
        sleep(SECOND / 2).await;

        store.forgets.store(true, Ordering::SeqCst);
        let error = standby.await.expect("no panic").err().map(|error| format!("{error:?}"));
        assert_eq!(error.is_some_and(|error| error.contains("it is not repeated")), !rerun_failed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_that_stops_for_a_shutdown_hands_over_to_a_standby() {
    let fixture = Fixture::new();
    let schedule = due_now();
    let runs = Arc::clone(&fixture.runs);
    let body = async move |run: ScheduledRun| {
        runs.fetch_add(1, Ordering::SeqCst);
        run.shutdown_signal().await;
        Err("stopped early")
    };
    let request = |locker: &Locker| locker.lock("k").rerun_failed(true).wait(HOUR).expires(HOUR);
    let job = tokio::spawn(request(&fixture.locker).on_schedule(schedule.clone(), body));
    fixture.until(|it| it.runs() == 1).await;
    fixture.spawn(request(&fixture.other()), schedule, async |_| Ok(()));
    fixture.shut_down(job).await;
    fixture.until(|it| it.runs() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_outlasts_a_standby_names_the_option_to_change() {
    let frequent = Schedule::with_time_zone("*/4 * * * * *", "UTC").expect("it is valid");
    for (schedule, is_capped) in [(due_now(), false), (frequent, true)] {
        let fixture = Fixture::new();
        let _crashed = fixture
            .locker
            .lock("k")
            .record_outcome(true)
            .expires(HOUR)
            .renew(false)
            .acquire()
            .await
            .expect("it is free");
        let standby = fixture.other().lock("k").rerun_failed(true).wait(5 * SECOND);
        let job = fixture.spawn(standby, schedule, async |_| Ok(()));
        fixture.until(|it| it.count("it is skipped") > 0).await;
        job.abort();

        let advice = ["increase `wait`", "shorten `expires`"].map(|text| fixture.count(text) > 0);
        assert_eq!(advice, [!is_capped, is_capped], "{}", fixture.log.text());
    }
}

#[tokio::test(start_paused = true)]
async fn a_standby_that_has_seen_a_run_does_not_repeat_it_after_the_store_forgets_it() {
    let fixture = Fixture::new();
    let schedule = due_now();
    let run = fixture.other().lock("k").once_per_schedule(schedule.clone()).await.expect("it is free");
    fixture.spawn_lasting(SECOND, &schedule, |locker| locker.lock("k"));
    sleep(SECOND / 2).await;

    drop(run);
    sleep(SECOND / 10).await;
    // What an earlier snapshot would show: a free key, whose last window is another one.
    fixture.other().lock("k").once_per(SECOND / 1000).run(async |_| ()).await.expect("it is free");
    fixture.locker.reopen("k").await.expect("the store is up");

    sleep(2 * HOUR).await;
    assert_eq!((fixture.runs(), fixture.count("has lost the record")), (0, 1));
}
