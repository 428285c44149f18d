//! A job without `rerun_failed` records how its run has ended.

use super::*;

async fn end_with(ending: &str) -> Result<(), &'static str> {
    match ending {
        "success" => Ok(()),
        "error" => Err("on purpose"),
        "hang" => pending().await,
        _ => panic!("on purpose"),
    }
}

async fn assert_recorded(locker: &Locker, ending: &str) {
    let run = locker.inspect("job").await.expect("it responds").and_then(|record| record.last_run);
    let expected = if ending == "success" { RunOutcome::Succeeded } else { RunOutcome::Failed };
    assert_eq!(run.map(|run| run.outcome), Some(expected), "{ending}");
}

#[tokio::test(start_paused = true)]
async fn on_schedule_records_every_ending() {
    for ending in ["success", "error", "hang", "panic"] {
        let fixture = Fixture::new();
        let max_hold = if ending == "hang" { Duration::from_secs(1) } else { HOUR };
        let request = fixture.locker.lock("job").wait(HOUR).max_hold(max_hold);
        let job = fixture.spawn(request, due_now(), move |_| end_with(ending));

        fixture
            .until(|fixture| fixture.runs() == 1 && (ending == "success" || fixture.count(GAVE_UP) == 1))
            .await;
        fixture.shut_down(job).await;
        // The key of a run that was cut off is still settling.
        while is_key_held(&fixture.locker, "job").await {
            sleep(Duration::from_millis(20)).await;
        }
        assert_recorded(&fixture.locker, ending).await;
    }
}

#[tokio::test(start_paused = true)]
async fn run_missed_records_its_result_and_uses_the_window() {
    for ending in ["success", "error"] {
        let locker = Fixture::new().locker;
        let schedule = daily_at(start() - HOUR);
        let run = || locker.lock("job").run_missed(schedule.clone(), async |_| end_with(ending).await);

        assert_eq!(run().await.expect("it is free").is_ok(), ending == "success");
        assert_recorded(&locker, ending).await;
        assert!(run().await.expect_err("the window is used").is_done());
    }
}
