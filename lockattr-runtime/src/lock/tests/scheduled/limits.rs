//! A limit that jobs share.

use super::*;

/// Counts the runs in progress, and remembers the most.
#[derive(Default)]
struct Load {
    running: AtomicU32,
    peak: AtomicU32,
    finished: AtomicU32,
}

fn start_tenants(locker: &Locker, tenants: u32, schedule: &Schedule, load: &Arc<Load>) -> Vec<Job> {
    let start = |tenant| {
        let load = Arc::clone(load);
        let job = locker.lock(format!("sync:{tenant}")).limit("slots", 3);
        tokio::spawn(job.on_schedule(schedule.clone(), async move |_| {
            load.peak.fetch_max(load.running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            sleep(600 * SECOND).await;
            load.running.fetch_sub(1, Ordering::SeqCst);
            load.finished.fetch_add(1, Ordering::SeqCst);
            Ok::<_, LockError>(())
        }))
    };
    (0..tenants).map(start).collect()
}

#[tokio::test(start_paused = true)]
async fn three_replicas_use_all_permits_and_no_more_through_a_rolling_restart() {
    let fixture = Fixture::new();
    let (schedule, load) = (daily_at(start() + SECOND), Arc::<Load>::default());
    let replicas = [(); 3].map(|()| fixture.other());
    for locker in &replicas {
        start_tenants(locker, 30, &schedule, &load);
    }
    // Ten rounds take longer than the wait of a job without a limit.
    sleep(102 * 60 * SECOND).await;
    assert_eq!(load.finished.load(Ordering::SeqCst), 30);
    assert_eq!(fixture.count(""), 0);

    sleep(22 * HOUR + 20 * 60 * SECOND).await;
    for locker in replicas {
        assert!(locker.shutdown(601 * SECOND).await.is_empty());
        start_tenants(&fixture.other(), 30, &schedule, &load);
    }
    sleep(3 * HOUR).await;
    assert_eq!([&load.finished, &load.peak].map(|count| count.load(Ordering::SeqCst)), [60, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_run_that_gets_no_permit_in_its_window_is_an_error_that_names_the_limit() {
    let fixture = Fixture::new();
    let _slot = fixture.other().lock("slots").permits(1).await.expect("it is free");
    fixture.spawn_lasting(SECOND, &parse("30 * * * *"), |locker| locker.lock("k").limit("slots", 1));
    sleep(3599 * SECOND).await;
    assert_eq!((fixture.runs(), fixture.count("`slots`"), fixture.count(GAVE_UP)), (0, 1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_job_outlasts_a_crashed_permit_and_another_number_of_permits() {
    for permits in [1, 2] {
        let fixture = Fixture::new();
        let crashed = fixture.other().lock("slots").permits(permits).renew(false);
        let _crashed = crashed.await.expect("it is free");
        fixture.spawn_lasting(SECOND, &due_now(), |locker| locker.lock("k").limit("slots", 1));
        sleep(50 * SECOND).await;
        assert_eq!(fixture.runs(), 0);
        fixture.until(|it| it.runs() == 1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_job_takes_no_permit() {
    let fixture = pauses::paused_fixture().await;
    let before = fixture.calls(Verb::Acquire);
    fixture.spawn_lasting(SECOND, &due_now(), |locker| locker.lock("k").limit("slots", 1));
    sleep(HOUR).await;
    assert_eq!(fixture.calls(Verb::Acquire), before);
    sleep(2 * HOUR).await;
    assert_eq!(fixture.runs(), 1);
}

#[tokio::test(start_paused = true)]
async fn losing_the_permit_stops_the_run() {
    let fixture = Fixture::new();
    fixture.spawn_lasting(HOUR, &due_now(), |locker| locker.lock("k").limit("slots", 1));
    fixture.until(|it| it.runs() == 1).await;

    let slots = fixture.locker.inspect("slots").await.expect("it responds").expect("it is held");
    fixture.locker.force_release("slots", slots.token).await.expect("it responds");
    sleep(300 * SECOND).await;
    assert_eq!((fixture.last_run("k").await.outcome, fixture.count(GAVE_UP)), (RunOutcome::Failed, 1));
}

#[tokio::test(start_paused = true)]
async fn a_plain_call_refuses_a_limit_and_jitter() {
    let request = Fixture::new().locker.lock("k");
    for request in [request.clone().limit("slots", 1), request.jitter(SECOND)] {
        let error = request.await.expect_err("it is no job").to_string();
        assert!(error.contains("require `on_schedule`"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_process_learns_of_a_run_before_the_store_can_forget_it() {
    let fixture = Fixture::new();
    let slot = fixture.other().lock("slots").permits(1).await.expect("it is free");
    fixture.spawn_lasting(SECOND, &due_now(), |locker| locker.lock("k").limit("slots", 1));
    sleep(SECOND).await;
    fixture
        .other()
        .lock("k")
        .run_missed(due_now(), async |_| Ok::<_, ()>(()))
        .await
        .expect("it is free")
        .ok();

    sleep(TIMEOUT).await;
    fixture.locker.reopen("k").await.expect("it responds");
    drop(slot);
    sleep(HOUR).await;
    assert_eq!(fixture.runs(), 0);
}
