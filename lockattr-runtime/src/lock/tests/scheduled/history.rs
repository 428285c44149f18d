//! Each run carries the job's last success forward.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_job_that_always_hangs_keeps_its_last_success_and_shows_its_failures() {
    for max_hold in [100 * SECOND, 400 * SECOND] {
        let fixture = Fixture::new();
        let label = "é".repeat(127);
        let request = fixture.locker.lock("k").label(&label).max_hold(max_hold);
        fixture.spawn(
            request,
            parse("*/5 * * * *"),
            async |earlier| if earlier == 0 { Ok(()) } else { pending().await },
        );
        sleep(SECOND).await;
        let success = fixture.last_run("k").await.started_at - Duration::from_millis(1);

        sleep(300 * SECOND).await;
        let run = fixture.last_run("k").await;
        assert_eq!(
            (run.outcome, run.last_success, run.follows_failure),
            (RunOutcome::Running, Some(success), false)
        );

        sleep(420 * SECOND).await;
        for _ in 0..20 {
            let run = fixture.last_run("k").await;
            assert_eq!((run.last_success, run.follows_failure), (Some(success), true));
            assert!(
                run.holder.is_some_and(
                    |holder| holder.label.starts_with(&label) && !holder.label.contains("success")
                )
            );
            sleep(170 * SECOND).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_healthy_job_that_overruns_follows_no_failure() {
    let fixture = Fixture::new();
    for _ in 0..2 {
        fixture.spawn_lasting(330 * SECOND, &parse("*/5 * * * *"), |locker| locker.lock("k"));
    }
    for _ in 0..20 {
        sleep(170 * SECOND).await;
        let run = fixture.last_run("k").await;
        assert!(run.last_success.is_some() && !run.follows_failure, "{run:?}");
    }

    let error = fixture.locker.lock("k").await.expect_err("it is running").to_string();
    assert!(!error.contains("success"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_run_without_a_history_makes_the_next_one_start_from_its_outcome() {
    let fixture = Fixture::new();
    // An earlier release writes no note.
    let old_run = fixture.other().lock("k").once_per_schedule(due_now()).record_outcome(true);
    assert!(matches!(old_run.run_fallible(async |_| Err::<(), _>(())).await, Ok(Err(()))));
    let run = fixture.last_run("k").await;
    assert_eq!((run.last_success, run.follows_failure), (None, false));

    fixture.spawn_lasting(2 * HOUR, &due_now(), |locker| locker.lock("k"));
    sleep(25 * HOUR).await;
    let run = fixture.last_run("k").await;
    assert_eq!((run.outcome, run.last_success, run.follows_failure), (RunOutcome::Running, None, true));
}
