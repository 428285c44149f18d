//! A minimum hold counts as done only for the job, and the run, that left it.

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::LockBuilder;
use crate::store::{Fault, Verb};

const MS: Duration = Duration::from_millis(1);

fn hosts<const N: usize>() -> [Locker; N] {
    let store = store();
    std::array::from_fn(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed as u64)))
}

/// A process warns once per call site, so tests must not share one.
#[track_caller]
fn job(locker: &Locker, keys: &[&str], min_hold: Duration) -> LockBuilder {
    locker.lock_many(keys.iter().copied()).min_hold(min_hold).wait(min_hold * 4).stop_if_done(true)
}

/// Runs a job that takes `length`, and returns whether it ran. Otherwise it must be done.
async fn runs(request: LockBuilder, length: Duration) -> bool {
    let result = request.run(async move |_| sleep(length).await).await;
    assert!(result.as_ref().err().is_none_or(LockError::is_done), "{result:?}");
    result.is_ok()
}

#[tokio::test(start_paused = true)]
async fn jobs_that_share_a_key_each_run_once() {
    // The shared key sorts first, or last.
    for shared in ["a", "z"] {
        let mut calls = JoinSet::new();
        for locker in hosts::<30>() {
            let name = ["backup", "vacuum"][calls.len() % 2];
            let request = job(&locker, &[shared, name], 8 * SECOND);
            calls.spawn(async move { runs(request, 10 * MS).await.then_some(name) });
        }
        let mut ran: Vec<_> = calls.join_all().await.into_iter().flatten().collect();
        ran.sort_unstable();
        assert_eq!(ran, ["backup", "vacuum"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_times_out_behind_another_job_is_busy_but_not_done() {
    let [locker] = hosts();
    let request = |name| locker.lock_many(["db", name]).min_hold(60 * SECOND);
    request("early").run(async |_| ()).await.expect("it is free");
    for (stops, reruns, wait) in [(true, false, 3), (false, true, 3), (false, false, 3), (true, false, 0)] {
        let configured = |name| request(name).stop_if_done(stops).rerun_failed(reruns).wait(wait * SECOND);
        let started = Instant::now();
        // The later calls time out in the local queue.
        let calls: JoinSet<_> = (0..8).map(|_| configured("vacuum").acquire()).collect();
        for result in calls.join_all().await {
            let error = result.expect_err("`db` is kept");
            assert!(error.is_busy() && !error.is_done(), "{error}");
        }
        assert!(started.elapsed() >= wait * SECOND);
        assert!(configured("early").acquire().await.expect_err("it is kept").is_done());
    }
}

#[tokio::test(start_paused = true)]
async fn work_is_not_done_if_another_key_cannot_be_read() {
    let (locker, store) = faulty_locker();
    let request = || locker.lock_many(["a", "b"]).min_hold(60 * SECOND).stop_if_done(true);
    request().run(async |_| ()).await.expect("it is free");
    store.faults().times(Verb::Inspect, 2, Fault::LoseRequest);
    assert!(!request().acquire().await.expect_err("it is kept").is_done());
    assert!(request().acquire().await.expect_err("it is kept").is_done());
}

#[tokio::test(start_paused = true)]
async fn each_tick_runs_once_if_the_minimum_hold_equals_the_period() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    for (keys, period) in [(&["k"][..], 5 * SECOND), (&["a", "b"], 5 * SECOND), (&["k"], 3_600 * SECOND)] {
        let hosts = hosts::<3>();
        let start = Instant::now();
        for tick in 0..100 {
            // Like cron, the scheduler starts some ticks late.
            let delay = if tick % 3 == 0 { 200 * MS } else { Duration::ZERO };
            tokio::time::sleep_until(start + period * tick + delay).await;
            let calls: JoinSet<_> = hosts.iter().map(|host| runs(job(host, keys, period), 50 * MS)).collect();
            let count = calls.join_all().await.into_iter().filter(|ran| *ran).count();
            assert_eq!(count, 1, "tick {tick} of {period:?} on {keys:?}");
        }
    }
    assert_eq!(log.text().matches("well below the job's interval").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_call_is_early_within_a_tenth_of_its_hold_and_a_minute() {
    for (min_hold, left, wait, is_early) in [
        (100, 9, 50, true),
        (100, 11, 50, false),
        (100, 9, 5, false),
        (100, 9, 0, false),
        (3_600, 59, 100, true),
        (3_600, 61, 100, false),
    ] {
        let [locker] = hosts();
        let request = || job(&locker, &["k"], min_hold * SECOND).wait(wait * SECOND);
        assert!(runs(request(), Duration::ZERO).await);
        sleep((min_hold - left) * SECOND).await;
        let arrived = Instant::now();
        assert_eq!(runs(request(), Duration::ZERO).await, is_early, "{left} s of {min_hold} s");
        assert!(is_early || arrived.elapsed() < 100 * MS);
    }
}

#[tokio::test(start_paused = true)]
async fn early_calls_stop_at_the_last_moment_of_a_later_hold() {
    let hosts = hosts::<3>();
    let request = |host| job(host, &["k"], 100 * SECOND);
    assert!(runs(request(&hosts[0]), Duration::ZERO).await);
    sleep(99 * SECOND).await;
    let calls: JoinSet<_> = hosts.iter().map(|host| runs(request(host), 97 * SECOND)).collect();
    assert_eq!(calls.join_all().await.into_iter().filter(|ran| *ran).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_rerun_at_the_same_instant_does_not_look_force_released() {
    for rerun_failed in [false, true] {
        let (locker, _) = locker();
        let job = locker.lock("k").once_per(3_600 * SECOND).rerun_failed(rerun_failed);
        let run = async || job.clone().run_fallible(async |_| Ok::<_, ()>(())).await.map(Result::unwrap);
        run().await.expect("it is free");
        locker.reopen("k").await.expect("the store answers");
        run().await.expect("it is reopened");
        assert!(run().await.expect_err("its window is used").is_done(), "{rerun_failed}");
    }
}
