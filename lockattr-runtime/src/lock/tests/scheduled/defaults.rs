//! A job without options.

use super::*;
use crate::lease::RecordState;

#[tokio::test(start_paused = true)]
async fn the_lease_is_a_tenth_of_the_wait_unless_it_is_named_or_must_be_short() {
    type Options = fn(Locker) -> LockBuilder;
    let cases: [(&str, Options, u32); 8] = [
        ("30 2 * * *", |locker| locker.lock("k"), 300),
        ("*/30 * * * *", |locker| locker.lock("k"), 174),
        ("* * * * *", |locker| locker.lock("k"), 60),
        ("30 2 * * *", |locker| locker.default_wait(SECOND).lock("k"), 300),
        ("30 2 * * *", |locker| locker.default_expires(600 * SECOND).lock("k"), 600),
        ("30 2 * * *", |locker| locker.lock("k").expires(60 * SECOND), 60),
        ("30 2 * * *", |locker| locker.lock("k").wait(1200 * SECOND), 120),
        ("30 2 * * *", |locker| locker.lock("k").rerun_failed(true), 60),
    ];
    for (index, (schedule, options, seconds)) in cases.into_iter().enumerate() {
        let fixture = Fixture::new();
        let job = fixture.spawn_lasting(HOUR, &parse(schedule), options);
        fixture.until(|it| it.runs() == 1).await;

        let state = fixture.locker.inspect("k").await.expect("it responds").map(|record| record.state);
        let Some(RecordState::Held { remaining, age, .. }) = state else { panic!("{index}: {state:?}") };
        assert_eq!(remaining + age, seconds * SECOND, "{index}");
        job.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_run_outlasts_an_outage_of_under_an_hour_and_a_longer_one_is_an_error() {
    for (minutes, runs) in [(55, 1), (65, 0)] {
        let fixture = Fixture::new();
        for verb in [Verb::Acquire, Verb::Inspect] {
            fixture.store.faults().always(verb, Fault::Refuse);
        }
        fixture.spawn_lasting(SECOND, &daily_at(start() + SECOND), |locker| {
            locker.default_wait(SECOND).lock("k")
        });
        sleep(minutes * 60 * SECOND).await;
        fixture.store.faults().heal();
        sleep(HOUR).await;
        assert_eq!((fixture.runs(), fixture.count(GAVE_UP)), (runs, 1 - runs as usize));
    }
}

#[tokio::test(start_paused = true)]
async fn standbys_of_a_long_healthy_run_are_silent_and_send_few_reads() {
    let fixture = Fixture::new();
    for _ in 0..5 {
        fixture.spawn_lasting(50 * 60 * SECOND, &parse("30 * * * *"), |locker| locker.lock("k"));
    }
    sleep(55 * 60 * SECOND).await;
    let reads = fixture.calls(Verb::Inspect);
    assert!(fixture.calls(Verb::Acquire) <= 5 && (400..450).contains(&reads), "{reads}");

    sleep(4 * 60 * SECOND).await;
    assert_eq!((fixture.runs(), fixture.calls(Verb::Inspect)), (1, reads), "an idle job sends nothing");
    fixture.assert_silent();
}

#[tokio::test(start_paused = true)]
async fn a_standby_runs_the_job_if_the_grant_that_it_has_seen_is_undone() {
    let fixture = Fixture::new();
    let lease = Lease::new("k", Owner::random().into_reporting(), HOUR);
    let window_offset = Duration::from_secs(2 * 3600 + 29 * 60 + 30);
    let lease = Lease { once_per: Some(24 * HOUR), window_offset, ..lease };
    fixture.store.acquire_one(&lease).await.expect("the store is up");
    fixture.spawn_lasting(SECOND, &due_now(), |locker| locker.lock("k"));
    sleep(10 * SECOND).await;
    assert_eq!(fixture.runs(), 0);

    fixture.store.release_one(&lease.clone_with_window_unused(), None).await.expect("the store is up");
    fixture.until(|it| it.runs() == 1).await;
    fixture.assert_silent();
}

#[tokio::test(start_paused = true)]
async fn a_manual_holder_delays_a_run_but_does_not_cancel_it() {
    let fixture = Fixture::new();
    tokio::spawn(fixture.other().lock("k").run(async |_| sleep(600 * SECOND).await));
    for _ in 0..3 {
        fixture.spawn_lasting(SECOND, &daily_at(start() + SECOND), |locker| locker.lock("k"));
    }
    sleep(2 * HOUR).await;
    assert_eq!(fixture.runs(), 1);
    fixture.assert_silent();
}
