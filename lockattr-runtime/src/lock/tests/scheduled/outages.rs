//! Even a job with a `wait` of zero outlasts a brief outage.

use super::*;

/// Starts a job whose acquisitions meet `fault`, and waits for its first failure. No grant is undone meanwhile.
async fn fail_first_call(fixture: &Fixture, fault: Fault) -> Job {
    fixture.store.faults().always(Verb::Acquire, fault);
    fixture.store.faults().always(Verb::Release, Fault::Refuse);
    let job = fixture.spawn(
        fixture.locker.lock("k").wait(Duration::ZERO),
        daily_at(start() + 5 * SECOND),
        async |_| Ok(()),
    );
    fixture.until(|it| it.count(RETRYING) == 1).await;
    job
}

/// Leaves the key held by a grant whose response was lost, and waits until a retry has found that.
async fn meet_own_grant(fixture: &Fixture) -> Job {
    let job = fail_first_call(fixture, Fault::LoseAnswer).await;
    fixture.store.faults().always(Verb::Acquire, Fault::LateAnswer(Duration::ZERO));
    sleep(SECOND).await;
    assert!(is_key_held(&fixture.locker, "k").await && fixture.runs() == 0);
    job
}

async fn assert_runs_after_recovery(fixture: &Fixture, job: Job) {
    fixture.store.faults().heal();
    fixture.until(|it| it.runs() == 1).await;
    fixture.shut_down(job).await;
    assert_eq!((fixture.runs(), fixture.count("")), (1, 1), "{}", fixture.log.text());
}

#[tokio::test(start_paused = true)]
async fn a_rejected_acquisition_is_retried() {
    let fixture = Fixture::new();
    let job = fail_first_call(&fixture, Fault::Refuse).await;
    assert_runs_after_recovery(&fixture, job).await;
}

#[tokio::test(start_paused = true)]
async fn a_grant_whose_response_was_lost_is_outwaited() {
    let fixture = Fixture::new();
    let job = meet_own_grant(&fixture).await;
    assert_runs_after_recovery(&fixture, job).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_that_stays_busy_after_a_failure_is_logged() {
    let fixture = Fixture::new();
    let job = meet_own_grant(&fixture).await;
    fixture.until(|it| it.count(GAVE_UP) == 1).await;

    fixture.store.faults().heal();
    fixture.shut_down(job).await;
    assert_eq!(fixture.runs(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_permanent_error_is_not_retried() {
    let mut fixture = Fixture::new();
    fixture.locker =
        fixture.other_on(Denying { inner: MemoryStore::new(), denials: Arc::new(u32::MAX.into()) });
    let job = fixture.spawn(fixture.locker.lock("k"), daily_at(start() + 5 * SECOND), async |_| Ok(()));
    fixture.until(|it| it.count(GAVE_UP) == 1).await;

    fixture.shut_down(job).await;
    assert_eq!(fixture.count(RETRYING), 0);
}
