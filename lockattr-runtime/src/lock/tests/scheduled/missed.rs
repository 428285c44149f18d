//! `run_missed`.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_missed_run_has_its_scheduled_time_and_succeeds_only_once() {
    let time = Timestamp::from_second(start().as_second() - 5 * 3_600).expect("it is valid");
    let fixture = Fixture::new();
    let request = fixture.locker.lock("k").rerun_failed(true).max_runs(6).wait(HOUR);
    let run = |result: Result<(), u8>| {
        tokio::spawn(request.clone().run_missed(daily_at(time), async move |run: ScheduledRun| {
            assert_eq!(Some(run.time()), SystemTime::try_from(time).ok());
            result
        }))
    };

    assert!(matches!(run(Err(7)).await, Ok(Ok(Err(7)))));
    assert!(matches!(run(Ok(())).await, Ok(Ok(Ok(())))));
    assert!(matches!(run(Ok(())).await, Ok(Err(error)) if error.is_done()));
    assert!(!fixture.log.text().contains("`catch_up`"), "{}", fixture.log.text());

    let job = fixture.spawn(request.wait(Wait::Forever), daily_at(time), async |_| Ok(()));
    sleep(TIMEOUT).await;
    fixture.shut_down(job).await;
    assert_eq!(fixture.runs(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_missed_run_does_not_wait_for_a_holder() {
    let fixture = Fixture::new();
    let _guard = fixture.locker.lock("k").acquire().await.expect("it is free");

    let run = fixture.locker.lock("k").wait(HOUR).run_missed(due_now(), async |_| Err(()));
    let error = timeout(TIMEOUT, run).await.expect("it does not wait").expect_err("it is held");
    assert!(error.is_busy() && !error.is_done(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_missed_run_is_refused_just_before_the_next_or_with_unsupported_options() {
    let fixture = Fixture::new();
    let job = fixture.locker.lock("k");
    for (request, until_next, expected) in [
        (job.clone(), 29 * SECOND, "about to start"),
        (job.clone(), 59 * SECOND, "about to start"),
        (job.clone().min_hold(SECOND), HOUR, "`min_hold`"),
        (job.clone().read(true), HOUR, "`read`"),
        (job.clone().permits(2), HOUR, "`permits`"),
        (job.once_per(HOUR), HOUR, "`once_per`"),
        (fixture.locker.lock_many(["j", "k"]), HOUR, "second key"),
    ] {
        let run = request.run_missed(daily_at(start() + until_next), async |_| Err(()));
        let error = run.await.expect_err("it is refused");
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(fixture.calls(Verb::Acquire), 0);
}
