//! What each store tells about the latest run of a job: `LockError::is_done` and `Record::last_run`.

use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt as _, stream};
use lockattr::lease::{Forced, LastRun, Record, RecordState, Reopened, RunOutcome};
use lockattr::store::custom::{
    AcquireRequest, Acquired, Feature, ReleaseRequest, Released, Store, TakenReason,
};
use lockattr::store::{MemoryStore, StoreError};
use lockattr::{Guard, LockBuilder, LockError, Locker};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const YEAR: Duration = Duration::from_secs(366 * 86_400);
/// A `wait` that no call should use up.
const LONG_WAIT: Duration = Duration::from_secs(40);
const STEP_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const CRASHED_RUN_TTL: Duration = Duration::from_secs(2);

type Call = fn(&Locker) -> LockBuilder;

/// Drops every release, so that the inner store sees a holder that has crashed.
struct CrashingStore<S>(S);

impl<S: Store> Store for CrashingStore<S> {
    lockattr::__forward_store!(0: info acquire renew inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        !matches!(feature, Feature::LateSuccess | Feature::FinishCancelled | Feature::Waitlist)
            && self.0.supports(feature)
    }

    async fn release(&self, _: &ReleaseRequest) -> Result<Released, StoreError> {
        Ok(Released::Released)
    }
}

/// Lockers that share nothing but the store's records, like three processes.
struct Lockers {
    runner: Locker,
    other: Locker,
    crashing: Locker,
}

fn plain_job(locker: &Locker, key: &str) -> LockBuilder {
    locker.lock(key).once_per(YEAR)
}

fn provisional_job(locker: &Locker, key: &str) -> LockBuilder {
    plain_job(locker, key).rerun_failed(true)
}

async fn succeed(guard: Guard) {
    guard.mark_success();
    guard.release().await.unwrap();
}

/// Whether `call`, which must find the lock busy, is told that the work is done.
async fn is_done(call: LockBuilder) -> bool {
    let error = Box::pin(call.acquire()).await.unwrap_err();
    assert!(matches!(error, LockError::Busy { .. }), "{error}");
    error.is_done()
}

async fn record(locker: &Locker, key: &str) -> Record {
    locker.inspect(key).await.unwrap().unwrap()
}

async fn last_run(locker: &Locker, key: &str) -> LastRun {
    record(locker, key).await.last_run.unwrap()
}

fn holder_label(run: &LastRun) -> Option<&str> {
    run.holder.as_ref().map(|holder| holder.label.as_str())
}

async fn wait_until_free(locker: &Locker, key: &str) {
    let started = Instant::now();
    while !matches!(record(locker, key).await.state, RecordState::Free) {
        assert!(started.elapsed() < STEP_TIMEOUT, "`{key}` is still taken");
        sleep(POLL_INTERVAL).await;
    }
}

async fn only_a_success_is_done_until_it_is_reopened(Lockers { runner, other, .. }: &Lockers) {
    let key = "rerun";
    let first = provisional_job(runner, key).label("first").acquire().await.unwrap();
    assert!(!is_done(provisional_job(other, key)).await);
    assert!(!is_done(provisional_job(runner, key)).await);
    assert!(!is_done(provisional_job(other, key).wait(POLL_INTERVAL)).await);
    let running = last_run(other, key).await;
    assert!(matches!(running.outcome, RunOutcome::Running) && running.is_provisional, "{running:?}");
    assert_eq!(holder_label(&running), Some("first"));
    let now = SystemTime::now();
    assert!((now - MINUTE..now + MINUTE).contains(&running.started_at), "{running:?}");
    assert!(running.age < MINUTE, "{running:?}");

    first.release().await.unwrap();
    let failed = last_run(other, key).await;
    assert!(matches!(failed.outcome, RunOutcome::Failed) && failed.is_provisional, "{failed:?}");
    assert_eq!(holder_label(&failed), Some("first"));

    let second = provisional_job(other, key).label("second").acquire().await.unwrap();
    assert!(!is_done(provisional_job(runner, key)).await);
    let rerun = last_run(runner, key).await;
    assert!(matches!(rerun.outcome, RunOutcome::Running), "{rerun:?}");
    assert_eq!(holder_label(&rerun), Some("second"));
    assert!(rerun.started_at > running.started_at, "{rerun:?} after {running:?}");

    succeed(second).await;
    assert!(is_done(provisional_job(runner, key)).await);
    assert!(is_done(provisional_job(other, key)).await);
    assert!(is_done(plain_job(runner, key)).await);
    let succeeded = last_run(runner, key).await;
    assert!(matches!(succeeded.outcome, RunOutcome::Succeeded) && succeeded.is_provisional, "{succeeded:?}");
    // Redis forgets the holder during a minimum hold.
    assert!(holder_label(&succeeded).is_none_or(|label| label == "second"), "{succeeded:?}");
    assert_eq!(succeeded.started_at, rerun.started_at);

    wait_until_free(runner, key).await;
    assert_eq!(runner.reopen(key).await.unwrap(), Reopened::Reopened);
    let reopened = last_run(other, key).await;
    assert!(matches!(reopened.outcome, RunOutcome::Unknown), "{reopened:?}");
    succeed(provisional_job(other, key).acquire().await.unwrap()).await;
}

async fn a_crashed_provisional_run_is_not_done(Lockers { runner, other, crashing }: &Lockers) {
    let key = "crashed";
    let job = provisional_job(crashing, key).expires(CRASHED_RUN_TTL).wait(STEP_TIMEOUT).label("crashed");
    succeed(job.acquire().await.unwrap()).await;
    // On a store without a clock, each client measures the expiry for itself.
    tokio::join!(wait_until_free(other, key), wait_until_free(runner, key));
    let run = last_run(other, key).await;
    assert!(matches!(run.outcome, RunOutcome::Expired) && run.is_provisional, "{run:?}");
    assert_eq!(holder_label(&run), Some("crashed"));
    assert!(run.age >= CRASHED_RUN_TTL / 2, "{run:?}");
    // A caller without `rerun_failed` finds the window used, although nothing has succeeded.
    assert!(!is_done(plain_job(other, key)).await);
    succeed(provisional_job(runner, key).acquire().await.unwrap()).await;
    assert!(is_done(provisional_job(other, key)).await);
}

async fn a_force_released_run_is_not_done(Lockers { runner, other, .. }: &Lockers) {
    for (key, rerun_failed) in [("forced", true), ("plain-forced", false)] {
        let _stuck = plain_job(runner, key).rerun_failed(rerun_failed).acquire().await.unwrap();
        let token = record(other, key).await.token;
        assert_eq!(other.force_release(key, token).await.unwrap(), Forced::Released);
        let run = last_run(other, key).await;
        assert!(matches!(run.outcome, RunOutcome::ForceReleased), "{run:?}");
        assert!(!is_done(provisional_job(other, key)).await);
        assert!(!is_done(plain_job(other, key)).await);
        assert_eq!(other.reopen(key).await.unwrap(), Reopened::Reopened);
        succeed(plain_job(other, key).acquire().await.unwrap()).await;
        assert!(is_done(plain_job(runner, key)).await);
    }
}

async fn a_plain_run_is_done_unless_it_has_crashed(Lockers { runner, other, crashing }: &Lockers) {
    let guard = plain_job(runner, "plain").acquire().await.unwrap();
    assert!(!is_done(plain_job(other, "plain")).await);
    let run = last_run(other, "plain").await;
    assert!(matches!(run.outcome, RunOutcome::Running) && !run.is_provisional, "{run:?}");
    succeed(guard).await;
    assert!(is_done(plain_job(other, "plain")).await);
    assert!(!is_done(provisional_job(other, "plain")).await);
    let run = last_run(other, "plain").await;
    assert!(matches!(run.outcome, RunOutcome::Unknown) && !run.is_provisional, "{run:?}");

    let key = "plain-crashed";
    succeed(plain_job(crashing, key).expires(CRASHED_RUN_TTL).wait(STEP_TIMEOUT).acquire().await.unwrap())
        .await;
    wait_until_free(other, key).await;
    assert!(!is_done(plain_job(other, key)).await);
    let run = last_run(other, key).await;
    assert!(matches!(run.outcome, RunOutcome::Expired) && !run.is_provisional, "{run:?}");
}

async fn a_scheduled_run_records_its_outcome(Lockers { runner, other, .. }: &Lockers) {
    for (key, outcome) in [("reported-ok", RunOutcome::Succeeded), ("reported-err", RunOutcome::Failed)] {
        let result = if outcome == RunOutcome::Succeeded { Ok(()) } else { Err(()) };
        let job = plain_job(runner, key).record_outcome(true);
        assert_eq!(job.run_fallible(async |_| result).await.unwrap(), result);

        let run = last_run(other, key).await;
        assert!(run.outcome == outcome && run.records_outcome && run.paused_until.is_none(), "{run:?}");
        assert!(is_done(plain_job(other, key)).await);
        assert_eq!(is_done(provisional_job(other, key)).await, result.is_ok());

        let paused_for =
            async || last_run(other, key).await.paused_until.unwrap().duration_since(run.started_at);
        runner.pause(key, 2 * HOUR).await.unwrap();
        assert!(paused_for().await.unwrap() > HOUR);
        runner.resume(key).await.unwrap();
        assert!(paused_for().await.unwrap() < HOUR);
    }
}

async fn a_minimum_hold_is_done(Lockers { runner, other, .. }: &Lockers) {
    for rerun_failed in [false, true] {
        for kind in ["single", "pair", "permit", "reader"] {
            let key = format!("hold:{kind}:{rerun_failed}");
            let call = |locker: &Locker, is_duplicate: bool| {
                let call = match kind {
                    "pair" => locker.lock_many([key.clone(), format!("{key}:2")]),
                    "permit" => locker.lock(&key).permits(1),
                    // A reader keeps out only writers.
                    "reader" => locker.lock(&key).read(!is_duplicate),
                    _ => locker.lock(&key),
                };
                // The hold is shorter than `expires`, so the remaining time cannot tell it from a run.
                call.expires(HOUR).min_hold(10 * MINUTE).rerun_failed(rerun_failed)
            };
            if rerun_failed {
                call(other, false).acquire().await.unwrap().release().await.unwrap();
            }
            let guard = call(runner, false).acquire().await.unwrap();
            assert!(!is_done(call(other, true)).await, "{key}");
            if rerun_failed {
                guard.mark_success();
            }
            guard.release().await.unwrap();
            assert!(is_done(call(other, true)).await, "{key}");
            assert!(is_done(call(runner, true)).await, "{key}");
            let run = record(other, &key).await.last_run;
            if matches!(kind, "permit" | "reader") {
                assert!(run.is_none(), "{key}: {run:?}");
            } else {
                let run = run.unwrap();
                assert!(matches!(run.outcome, RunOutcome::Unknown) && !run.is_provisional, "{key}: {run:?}");
            }
        }
    }
}

async fn a_duplicate_does_not_wait_for_a_hold_that_outlasts_it(Lockers { runner, other, .. }: &Lockers) {
    let call = |locker: &Locker| locker.lock("event").expires(HOUR).min_hold(10 * MINUTE).rerun_failed(true);
    succeed(call(runner).acquire().await.unwrap()).await;
    for locker in [runner, other] {
        assert!(timeout(STEP_TIMEOUT, is_done(call(locker).wait(LONG_WAIT))).await.unwrap());
    }
}

async fn a_hold_from_an_earlier_window_is_not_done(Lockers { runner, other, .. }: &Lockers) {
    let (key, window) = ("earlier", Duration::from_millis(500));
    succeed(runner.lock(key).once_per(window).min_hold(HOUR).acquire().await.unwrap()).await;
    let started = Instant::now();
    while is_done(other.lock(key).once_per(window).min_hold(HOUR)).await {
        assert!(started.elapsed() < STEP_TIMEOUT, "a later window counts as done");
        sleep(POLL_INTERVAL).await;
    }
    // The same hold is done for a call whose window contains the run, and for one without a window.
    assert!(is_done(plain_job(other, key)).await);
    assert!(is_done(other.lock(key).min_hold(HOUR)).await);
}

async fn a_share_leaves_the_outcome_unknown(Lockers { runner, other, .. }: &Lockers) {
    succeed(provisional_job(runner, "erased").acquire().await.unwrap()).await;
    wait_until_free(runner, "erased").await;
    for share in [runner.lock_many(["erased", "read"]).read(true), runner.lock("permit").permits(2)] {
        succeed(share.acquire().await.unwrap()).await;
    }

    assert!(is_done(plain_job(other, "erased")).await);
    for job in [
        provisional_job(other, "erased"),
        provisional_job(other, "read"),
        plain_job(other, "read"),
        provisional_job(other, "permit"),
        plain_job(other, "permit"),
    ] {
        let error = job.acquire().await.unwrap_err();
        assert!(matches!(error, LockError::Busy { used_window: Some(_), .. }) && !error.is_done(), "{error}");
        assert!(error.to_string().ends_with("outcome is unknown; give the job its own key"), "{error}");
    }
}

async fn a_full_queue_is_not_done(Lockers { runner, other, .. }: &Lockers) {
    let _running = provisional_job(runner, "full").acquire().await.unwrap();
    let limited = other.clone().max_waiters(0);
    let mut calls: JoinSet<_> =
        (0..2).map(|_| provisional_job(&limited, "full").wait(LONG_WAIT).acquire()).collect();
    let error = calls.join_next().await.unwrap().unwrap().unwrap_err();
    assert!(matches!(error, LockError::QueueFull { .. }) && !error.is_done(), "{error}");
}

async fn all_standbys_see_the_success(Lockers { runner, other, .. }: &Lockers) {
    let calls: [Call; 2] = [
        |locker| provisional_job(locker, "standby:window"),
        |locker| locker.lock("standby:hold").min_hold(HOUR).rerun_failed(true),
    ];
    for call in calls {
        let guard = call(runner).acquire().await.unwrap();
        let lockers = [runner, other].repeat(3).into_iter();
        let standbys: JoinSet<_> = lockers.map(|locker| is_done(call(locker).wait(LONG_WAIT))).collect();
        let mut standbys = pin!(standbys.join_all());
        assert!(timeout(Duration::from_millis(300), &mut standbys).await.is_err(), "no standby waits");
        succeed(guard).await;
        assert_eq!(timeout(STEP_TIMEOUT, standbys).await.unwrap(), [true; 6]);
    }
}

async fn assert_reports_last_run<S: Store>(open: impl AsyncFn() -> S) {
    let lockers = &Lockers {
        runner: Locker::new(open().await),
        other: Locker::new(open().await),
        crashing: Locker::new(CrashingStore(open().await)),
    };
    let cases: [LocalBoxFuture<'_, ()>; 11] = [
        Box::pin(a_scheduled_run_records_its_outcome(lockers)),
        Box::pin(only_a_success_is_done_until_it_is_reopened(lockers)),
        Box::pin(a_crashed_provisional_run_is_not_done(lockers)),
        Box::pin(a_force_released_run_is_not_done(lockers)),
        Box::pin(a_plain_run_is_done_unless_it_has_crashed(lockers)),
        Box::pin(a_minimum_hold_is_done(lockers)),
        Box::pin(a_duplicate_does_not_wait_for_a_hold_that_outlasts_it(lockers)),
        Box::pin(a_hold_from_an_earlier_window_is_not_done(lockers)),
        Box::pin(a_share_leaves_the_outcome_unknown(lockers)),
        Box::pin(a_full_queue_is_not_done(lockers)),
        Box::pin(all_standbys_see_the_success(lockers)),
    ];

    // Each case has its own keys, so their waits for an expiry can overlap. SQLite syncs one grant at a time, so on a
    // slow machine, it would refuse some calls of such a burst.
    let limit = (open().await.info().name == "sqlite").then_some(1);
    stream::iter(cases).for_each_concurrent(limit, |case| case).await;
}

#[tokio::test]
async fn memory_reports_the_last_run() {
    let store = MemoryStore::new();
    assert_reports_last_run(async || store.clone()).await;
}

#[tokio::test]
async fn sqlite_reports_the_last_run() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("locks.db");
    assert_reports_last_run(async || lockattr::store::SqliteStore::open(&path).await.unwrap()).await;
}

#[tokio::test]
async fn redis_reports_the_last_run() {
    let server = super::redis::server::Server::start(&[]);
    assert_reports_last_run(async || server.store().await).await;
}

#[tokio::test]
async fn postgres_reports_the_last_run() {
    let server = super::postgres::server::Server::start(&["fsync=off"]);
    assert_reports_last_run(async || server.store().await).await;
}

#[tokio::test]
async fn mysql_reports_the_last_run() {
    let server = super::mysql::server::Server::start(&[]);
    assert_reports_last_run(async || server.store().await).await;
}

#[tokio::test]
async fn mongodb_reports_the_last_run() {
    let server = super::mongodb::server::Server::start();
    assert_reports_last_run(async || server.store().await).await;
}

#[tokio::test]
async fn etcd_reports_the_last_run() {
    use crate::servers::{Server, etcd::Etcd};

    let server = Server::start(Etcd::standalone().unwrap()).unwrap();
    assert_reports_last_run(async || lockattr::store::EtcdStore::connect(&server.url()).await.unwrap()).await;
}

/// A custom store that rejects every request for the same reason, and for longer than any lease.
struct RejectingStore(MemoryStore, TakenReason);

impl Store for RejectingStore {
    lockattr::forward_store!(0: info supports renew release inspect list collect audit administer);

    async fn acquire(&self, _: &AcquireRequest) -> Result<Acquired, StoreError> {
        Ok(Acquired::taken(Duration::MAX, None, self.1.clone()))
    }
}

#[tokio::test]
async fn only_the_reason_of_a_custom_store_says_that_work_is_done() {
    for (reason, expected) in [
        (TakenReason::Busy, false),
        (TakenReason::Paused, false),
        (TakenReason::MinHold, true),
        (TakenReason::WindowUsed(None), true),
    ] {
        let locker = Locker::new(RejectingStore(MemoryStore::new(), reason.clone()));
        assert_eq!(is_done(plain_job(&locker, "k").wait(POLL_INTERVAL * 4)).await, expected, "{reason:?}");
    }
}
