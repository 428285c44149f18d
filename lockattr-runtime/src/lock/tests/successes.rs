//! `rerun_failed`: a success is recorded for as long as it matters, and is reported if it was not.

use super::log::Log;
use super::*;
use crate::store::{Fault, FaultStore, Verb};
use crate::{Guard, LockBuilder};

const HOUR: Duration = Duration::from_secs(3_600);
const NOT_RECORDED: &str = "did not record that in time; the job may run again";

type Job = fn(&Locker) -> LockBuilder;

/// The memory store's wall clock starts 80,000 seconds into a day, and no test reaches the next.
const JOBS: [Job; 4] = [
    |locker| locker.lock("k").once_per(24 * HOUR),
    |locker| locker.lock("k").min_hold(24 * HOUR),
    |locker| locker.lock_many(["k", "l"]).min_hold(24 * HOUR),
    |locker| locker.lock("k").permits(1).min_hold(24 * HOUR),
];

fn attempt(job: Job, locker: &Locker) -> LockBuilder {
    job(locker).rerun_failed(true).expires(10 * SECOND).wait(Duration::ZERO)
}

/// Acquires `job` and marks its success. Also returns the store whose faults it sees, and a locker that sees none.
async fn succeed(job: Job) -> (Guard, FaultStore<MemoryStore>, Locker, Locker) {
    let (faulty, store) = faulty_locker();
    let healthy = Locker::simulated(store.inner().clone(), &SimMachine::new(2));
    let guard = attempt(job, &faulty).acquire().await.expect("it is free");
    guard.mark_success();
    (guard, store, faulty, healthy)
}

#[tokio::test(start_paused = true)]
async fn a_success_is_recorded_after_an_outage_that_outlasts_its_lease() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    for job in JOBS {
        let (guard, store, _, healthy) = succeed(job).await;
        store.faults().always(Verb::Release, Fault::Refuse);
        guard.release().await.expect_err("the store refuses");
        tokio::time::sleep(3_590 * SECOND).await;
        store.faults().heal();
        tokio::time::sleep(SECOND).await;
        assert!(attempt(job, &healthy).acquire().await.expect_err("the job has run").is_busy());
    }
    assert!(!log.text().contains("may run again"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_success_is_recorded_although_its_lock_was_lost() {
    for job in JOBS {
        let (guard, store, _, healthy) = succeed(job).await;
        store.faults().always(Verb::Renew, Fault::Refuse);
        tokio::time::sleep(20 * SECOND).await;
        assert!(guard.release().await.expect_err("it has expired").is_lost());
        tokio::time::sleep(SECOND).await;
        assert!(attempt(job, &healthy).acquire().await.expect_err("the job has run").is_busy());
    }
}

#[tokio::test(start_paused = true)]
async fn a_success_that_was_overtaken_or_given_up_is_logged_once() {
    for (job, is_taken_over) in JOBS.into_iter().flat_map(|job| [(job, true), (job, false)]) {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let (guard, store, _, healthy) = succeed(job).await;
        store.faults().always(Verb::Release, Fault::Refuse);
        drop(guard);
        tokio::time::sleep(20 * SECOND).await;
        assert!(!log.text().contains(NOT_RECORDED));
        let _next = if is_taken_over {
            let next = attempt(job, &healthy).acquire().await.expect("the lease has expired");
            store.faults().heal();
            Some(next)
        } else {
            None
        };
        tokio::time::sleep(if is_taken_over { 2 * SECOND } else { HOUR }).await;
        assert_eq!(log.text().matches(NOT_RECORDED).count(), 1, "{is_taken_over}: {}", log.text());
        let releases = store.faults().calls(Verb::Release);
        tokio::time::sleep(60 * SECOND).await;
        assert_eq!(store.faults().calls(Verb::Release), releases);
    }
}

#[tokio::test(start_paused = true)]
async fn a_success_is_given_up_with_its_minimum_hold_and_logged_if_its_lease_expired_before() {
    for (min_hold, is_logged) in [(5 * SECOND, false), (30 * SECOND, true)] {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let store = FaultStore::new(store());
        let job = Locker::simulated(store.clone(), &SimMachine::new(1)).lock("k").expires(10 * SECOND);
        let guard = job.min_hold(min_hold).rerun_failed(true).acquire().await.expect("it is free");
        guard.mark_success();
        store.faults().always(Verb::Release, Fault::Refuse);
        drop(guard);
        tokio::time::sleep(31 * SECOND).await;
        let releases = store.faults().calls(Verb::Release);
        tokio::time::sleep(60 * SECOND).await;
        assert_eq!(store.faults().calls(Verb::Release), releases);
        assert_eq!(log.text().contains(NOT_RECORDED), is_logged, "{min_hold:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_forced_release_is_logged_only_if_it_lets_the_job_run_again() {
    for (job, runs_again) in [(JOBS[0], false), (JOBS[1], true)] {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let (guard, _, _, healthy) = succeed(job).await;
        healthy.force_release("k", guard.token()).await.expect("it is held");
        assert!(guard.release().await.expect_err("it was forced").is_lost());
        assert_eq!(log.text().contains(NOT_RECORDED), runs_again, "{}", log.text());
        assert_eq!(attempt(job, &healthy).acquire().await.is_ok(), runs_again);
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_warns_of_a_success_that_is_still_unrecorded() {
    let log = Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let (guard, store, faulty, _) = succeed(JOBS[0]).await;
    store.faults().always(Verb::Release, Fault::Refuse);
    drop(guard);
    assert_eq!(faulty.shutdown(Duration::ZERO).await.len(), 1);
    assert!(log.text().contains("if this process exits, the job may run again"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_forced_release_is_not_logged_once_the_minimum_hold_is_over() {
    for (held_for, is_logged) in [(SECOND, true), (2 * SECOND, false)] {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let (guard, _, _, healthy) = succeed(|locker| locker.lock("k").min_hold(2 * SECOND)).await;
        tokio::time::sleep(held_for).await;
        healthy.force_release("k", guard.token()).await.expect("it is held");
        assert!(guard.release().await.expect_err("it was forced").is_lost());
        assert_eq!(log.text().contains(NOT_RECORDED), is_logged, "{held_for:?}");
    }
}
