//! `run_now`.

use super::*;

async fn press(
    request: LockBuilder,
    schedule: &Schedule,
    result: Result<(), &'static str>,
) -> Result<(), LockError> {
    assert_eq!(request.run_now(schedule.clone(), async move |_| result).await?, result);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_press_records_its_outcome_after_any_run_and_nobody_repeats_it() {
    for rerun_failed in [false, true] {
        for ending in ["none", "success", "failure", "crash", "break"] {
            let fixture = Fixture::new();
            let request = || fixture.other().lock("k").rerun_failed(rerun_failed);
            if ending != "none" {
                let run = request().once_per_schedule(due_now()).record_outcome(true).renew(false);
                let run = run.await.expect("it is free");
                match ending {
                    "success" => run.mark_success(),
                    "crash" => sleep(2 * TIMEOUT).await,
                    "break" => drop(fixture.locker.force_release("k", run.token()).await),
                    _ => {}
                }
                if ending == "crash" { std::mem::forget(run) } else { drop(run.release().await) }
            }

            press(request(), &due_now(), Ok(())).await.expect("it is free");
            assert_eq!(fixture.last_run("k").await.outcome, RunOutcome::Succeeded, "{ending}");
            press(request(), &due_now(), Err("no disk")).await.expect("it is free");
            let run = fixture.last_run("k").await;
            assert!(run.outcome == RunOutcome::Failed && run.last_success.is_some(), "{ending}: {run:?}");

            fixture.spawn(request(), due_now(), async |_| Ok(()));
            sleep(23 * HOUR).await;
            assert_eq!((fixture.runs(), fixture.count("")), (0, 0), "{ending}");
            sleep(2 * HOUR).await;
            assert_eq!(fixture.runs(), 1, "{ending}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_press_leaves_the_standbys_their_rerun() {
    let fixture = Fixture::new();
    let request = fixture.locker.lock("k").rerun_failed(true);
    press(request.clone(), &due_now(), Err("no disk")).await.expect("it is free");
    fixture.spawn(request, due_now(), async |_| Ok(()));
    fixture.until(|it| it.runs() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_press_just_before_the_time_does_not_replace_that_run() {
    for key in ["k", "new"] {
        let fixture = Fixture::new();
        let schedule = daily_at(start() + 10 * SECOND);
        let yesterday = schedule.previous_before(start().try_into().expect("it is valid"));
        fixture.spawn_lasting(SECOND, &schedule, |locker| locker.lock(key));

        let pressed = fixture.locker.lock(key).run_now(schedule, async move |run| {
            assert_eq!(Some(run.time()), yesterday);
            sleep(20 * SECOND).await;
            run.check()
        });
        assert!(matches!(pressed.await, Ok(Ok(()))));
        fixture.until(|it| it.runs() == 1).await;
        assert_eq!([fixture.count(STILL_GOING), fixture.count("")], [1, 1]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_press_is_busy_during_a_run_or_a_pause_or_without_a_permit() {
    let fixture = pauses::paused_fixture().await;
    fixture.spawn_lasting(HOUR, &due_now(), |locker| locker.lock("job").limit("slots", 1));
    fixture.until(|it| it.runs() == 1).await;

    let lock = |key| fixture.locker.lock(key);
    for request in [lock("k"), lock("job"), lock("new").limit("slots", 1)] {
        assert!(
            press(request, &due_now(), Ok(())).await.is_err_and(|error| error.is_busy() && !error.is_done())
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_whose_caller_leaves_keeps_its_permit_and_logs_its_failure() {
    let fixture = Fixture::new();
    let pressed = fixture.locker.lock("k").limit("slots", 1).run_now(due_now(), async |_| {
        sleep(HOUR).await;
        Err("no disk")
    });
    timeout(SECOND, pressed).await.expect_err("it takes an hour");
    assert!(fixture.other().lock("slots").permits(1).await.is_err_and(|error| error.is_busy()));

    sleep(HOUR).await;
    assert_eq!(fixture.last_run("k").await.outcome, RunOutcome::Failed);
    assert!(fixture.log.text().contains("after its caller had left template=\"k\" error=no disk"));
}

#[tokio::test(start_paused = true)]
async fn a_press_just_before_the_time_does_not_hide_the_crash_of_that_run() {
    let fixture = Fixture::new();
    let schedule = daily_at(start() + 10 * SECOND);
    press(fixture.locker.lock("k"), &schedule, Ok(())).await.expect("it is free");
    let crashing = fixture.locker.lock("k").renew(false).on_lost(crate::OnLost::Continue);
    fixture.spawn(crashing, schedule.clone(), |_| pending());
    sleep(2 * TIMEOUT).await;

    let error = fixture.other().lock("k").once_per_schedule(schedule).await.expect_err("the window is used");
    assert!(fixture.runs() == 1 && !error.is_done(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_press_that_a_slow_store_delays_does_not_take_the_next_window() {
    let fixture = Fixture::new();
    let schedule = daily_at(start() + 65 * SECOND);
    fixture.store.faults().times(Verb::Inspect, 1, Fault::LateAnswer(40 * SECOND));
    press(fixture.locker.lock("k"), &schedule, Ok(())).await.expect("it is free");

    fixture.spawn_lasting(SECOND, &schedule, |locker| locker.lock("k"));
    fixture.until(|it| it.runs() == 1).await;
}
