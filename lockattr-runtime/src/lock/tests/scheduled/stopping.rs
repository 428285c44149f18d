//! `stop_on`.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_job_stops_at_once_and_in_silence_unless_it_is_running() {
    for state in ["idle", "delayed", "queued", "standing by", "granted", "backing off"] {
        let fixture = Fixture::new();
        let request = fixture.locker.lock("k").rerun_failed(true).limit("slots", 1).wait(HOUR);
        let request = if state == "delayed" { request.jitter(10 * HOUR) } else { request };
        let schedule = daily_at(start() + if state == "idle" { HOUR } else { SECOND });
        let holder = match state {
            "queued" => fixture.other().lock("slots").permits(1).await.ok(),
            "standing by" => fixture.other().lock("k").await.ok(),
            _ => None,
        };
        if state == "granted" {
            fixture.store.faults().always(Verb::Acquire, Fault::LateAnswer(3 * SECOND));
        }

        let job = request.on_schedule(schedule, async |_| Err("no disk")).stop_on(sleep(5 * SECOND));
        assert!(matches!(timeout(5 * SECOND + SECOND / 10, job).await, Ok(Ok(()))), "{state}");
        drop(holder);
        fixture.store.faults().heal();
        sleep(20 * SECOND).await;

        let failures = usize::from(state == "backing off");
        assert_eq!(
            [RETRYING, "event WARN", "event ERROR"].map(|text| fixture.count(text)),
            [failures, failures, 0],
            "{state}"
        );
        assert!(!is_key_held(&fixture.locker, "k").await, "{state}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_whose_body_has_not_begun_is_left_to_another_process() {
    let fixture = Fixture::new();
    fixture.store.faults().times(Verb::Acquire, 1, Fault::LateAnswer(3 * SECOND));
    let job = fixture.locker.lock("k").on_schedule(due_now(), async |_| Err("it must not run"));
    job.stop_on(sleep(SECOND)).await.expect("it has stopped");

    fixture.spawn_lasting(SECOND, &due_now(), |locker| locker.lock("k"));
    fixture.until(|it| it.runs() == 1).await;
    assert_eq!([fixture.count("event INFO"), fixture.count("")], [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_run_finishes_while_its_replacement_stands_by() {
    let fixture = Fixture::new();
    let job = fixture.locker.lock("k").on_schedule(due_now(), async |run: ScheduledRun| {
        timeout(600 * SECOND, run.shutdown_signal()).await.map_or(Ok(()), |()| Err("it was signalled"))
    });
    let job = tokio::spawn(job.stop_on(sleep(SECOND)));
    sleep(2 * SECOND).await;
    fixture.spawn(fixture.locker.lock("k"), due_now(), async |_| Ok(()));

    assert!(matches!(job.await, Ok(Ok(()))));
    sleep(HOUR).await;
    assert_eq!((fixture.runs(), fixture.last_run("k").await.outcome), (0, RunOutcome::Succeeded));
    fixture.assert_silent();
}
