//! The outcome of a scheduled run without `rerun_failed`. A store need not record it, but must not report a wrong one.

use std::time::Duration;

use super::fixture::{Bench, assert_busy, must_acquire, rival, take_over, wait_until_free};
use super::windows::long_window;
use crate::lease::{Lease, Released, RunOutcome};
use crate::store::{Feature, Store, StoreExt as _};

fn scheduled(lease: Lease) -> Lease {
    Lease { owner: lease.owner.into_reporting(), once_per: Some(long_window()), ..lease }
}

async fn assert_outcome(store: &impl Store, key: &str, expected: RunOutcome) {
    let run = store.inspect(key).await.unwrap().and_then(|record| record.last_run);
    // A wrapper has to pass `is_success` on only if it keeps a late success.
    if let Some(run) = run.filter(|run| run.records_outcome && store.supports(Feature::LateSuccess)) {
        assert_eq!(run.outcome, expected, "{key}");
    }
}

pub(super) async fn a_scheduled_run_uses_its_window_however_it_ends<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    for (name, outcome) in [("succeeded", RunOutcome::Succeeded), ("failed", RunOutcome::Failed)] {
        let run = scheduled(bench.lease(name));
        let token = must_acquire(store, &run).await;
        assert_outcome(store, &run.key, RunOutcome::Running).await;

        let release = Lease { is_success: outcome == RunOutcome::Succeeded, ..run.clone() };
        assert_eq!(store.release_one(&release, None).await.unwrap(), Released::Released);
        assert_outcome(store, &run.key, outcome).await;

        // Neither a repeated release nor a pause changes it.
        store.release_one(&release, None).await.unwrap();
        store.pause(&run.key, Duration::from_hours(1)).await.unwrap();
        store.pause(&run.key, Duration::ZERO).await.unwrap();
        assert_outcome(store, &run.key, outcome).await;
        assert_busy(store, &scheduled(rival(&run))).await;

        assert!(take_over(store, &bench.lease(name)).await > token);
    }
}

pub(super) async fn an_extra_run_records_its_outcome_and_changes_no_window<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;
    let run = async |lease: Lease, outcome| {
        must_acquire(store, &lease).await;
        let is_success = outcome == RunOutcome::Succeeded;
        store.release_one(&Lease { is_success, ..lease.clone() }, None).await.unwrap();
        assert_outcome(store, &lease.key, outcome).await;
    };
    let extra = || Lease { once_per: None, ..scheduled(bench.lease("job")) };

    run(extra(), RunOutcome::Failed).await;
    let last_run = store.inspect(&bench.key("job")).await.unwrap().and_then(|record| record.last_run);
    // A store that implements the rules itself cannot tell an extra run from a holder before the job's first run.
    if last_run.is_some_and(|run| run.records_outcome) {
        run(extra(), RunOutcome::Succeeded).await;
        run(scheduled(bench.lease("job")), RunOutcome::Succeeded).await;
        run(extra(), RunOutcome::Failed).await;
    }
    assert_busy(store, &scheduled(bench.lease("job"))).await;
}

pub(super) async fn a_crashed_or_unused_run_is_no_success<S: Store>(bench: &Bench<S>) {
    let store = &*bench.store;

    let unused = scheduled(bench.lease("unused"));
    must_acquire(store, &unused).await;
    store.release_one(&unused.clone_with_window_unused(), None).await.unwrap();
    assert_outcome(store, &unused.key, RunOutcome::Unknown).await;

    let run = scheduled(bench.short_lease("cut-off"));
    must_acquire(store, &run).await;
    wait_until_free(store, &run.key).await;
    assert_outcome(store, &run.key, RunOutcome::Expired).await;
    assert_busy(store, &scheduled(rival(&run))).await;

    // A holder that was only cut off can still report its success.
    store.release_one(&Lease { is_success: true, ..run.clone() }, None).await.unwrap();
    assert_outcome(store, &run.key, RunOutcome::Succeeded).await;
}
