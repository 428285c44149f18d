//! Order, delays and request rates on a store whose waitlist starts on demand.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use lockattr::{Guard, LockBuilder, LockError, Locker};
use tokio::runtime::Builder;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::{LONG_WAIT, MS, SECOND, StoreKind};
use crate::simulation::fairness::SimDatabase;
use crate::simulation::seeds;

const HOUR: Duration = Duration::from_secs(3_600);

fn database(store: StoreKind, seed: u64) -> SimDatabase {
    SimDatabase::with_scenario(seed, |scenario| {
        store.configure(scenario, true);
        scenario.supports_min_hold = true;
    })
}

fn for_each_seed(check: impl AsyncFn(u64)) {
    for seed in seeds(50) {
        Builder::new_current_thread().enable_time().start_paused(true).build().unwrap().block_on(check(seed));
    }
}

/// Makes `count` lockers that know of a backlog for the key `k`, which is then free.
async fn lockers_after_backlog(database: &mut SimDatabase, count: usize) -> Vec<Locker> {
    let lockers: Vec<_> = (0..count).map(|_| database.new_process().0).collect();
    let guard = database.new_process().0.lock("k").acquire().await.unwrap();
    let calls: JoinSet<_> = lockers.iter().map(|it| it.lock("k").wait(LONG_WAIT).run(async |_| ())).collect();
    sleep(SECOND * 2).await;
    guard.release().await.unwrap();
    assert!(calls.join_all().await.iter().all(Result::is_ok));
    lockers
}

fn spawn_waiter(request: LockBuilder) -> JoinHandle<(Result<Guard, LockError>, Instant)> {
    tokio::spawn(async { (request.wait(LONG_WAIT).acquire().await, Instant::now()) })
}

/// Makes each locker repeat `request` for `length`. Returns the number of grants, and the most that one call waited for.
async fn repeat(
    lockers: &[Locker],
    request: impl Fn(&Locker) -> LockBuilder,
    work: Duration,
    length: Duration,
) -> (u32, u32) {
    let [grants, longest]: [Arc<AtomicU32>; 2] = Default::default();
    let mut tasks = JoinSet::new();
    for locker in lockers {
        let request = request(locker);
        let grants = Arc::clone(&grants);
        let longest = Arc::clone(&longest);
        tasks.spawn(async move {
            loop {
                let before = grants.load(Relaxed);
                let Ok(guard) = request.clone().acquire().await else { continue };
                longest.fetch_max(grants.fetch_add(1, Relaxed) - before, Relaxed);
                sleep(work).await;
                guard.release().await.unwrap();
            }
        });
    }
    sleep(length).await;
    (grants.load(Relaxed), longest.load(Relaxed))
}

#[test]
fn a_backlog_is_served_in_turn() {
    for_each_seed(async |seed| {
        for processes in [2, 8, 24] {
            let mut database = database(StoreKind::OnDemand, seed);
            let lockers: Vec<_> = (0..processes).map(|_| database.new_process().0).collect();
            let request = |locker: &Locker| locker.lock("k").wait(LONG_WAIT);
            let (grants, longest) = repeat(&lockers, request, MS * 100, SECOND * 6).await;
            // The opening race lasts for 13 grants.
            assert!(longest <= 13 + 2 * processes, "seed {seed}: waited for {longest} grants of {processes}");
            assert!(grants >= 40, "seed {seed}: {grants} grants to {processes} processes");
        }
    });
}

#[test]
fn queued_jobs_keep_the_rate_of_a_short_minimum_hold() {
    for_each_seed(async |seed| {
        let lockers = lockers_after_backlog(&mut database(StoreKind::OnDemand, seed), 6).await;
        let request = |locker: &Locker| locker.lock("k").min_hold(MS * 30).wait(LONG_WAIT);
        let (grants, _) = repeat(&lockers, request, MS * 10, SECOND * 3).await;
        assert!(grants >= 75, "seed {seed}: {grants} of 100 grants");
    });
}

#[test]
fn a_queued_job_starts_promptly_after_a_minimum_hold_a_window_or_a_crash() {
    for_each_seed(async |seed| {
        for cause in ["minimum hold", "window", "crash"] {
            let mut database = database(StoreKind::OnDemand, seed);
            let lockers = lockers_after_backlog(&mut database, 4).await;
            let (first, network) = database.new_process();
            let job = |locker: &Locker| match cause {
                "minimum hold" => locker.lock("k").min_hold(SECOND * 3),
                "window" => locker.lock("k").once_per(SECOND * 4),
                _ => locker.lock("k").min_hold(MS).expires(SECOND * 3),
            };

            // The backlog has used this window, which began with the simulation.
            let run = if cause == "window" { first.lock("k") } else { job(&first) };
            let guard = run.acquire().await.unwrap();
            let mut jobs: JoinSet<_> = lockers.iter().map(|it| job(it).wait(LONG_WAIT).acquire()).collect();
            sleep(MS * 500).await;

            let free_in = if cause == "crash" {
                network.set_partitioned(true);
                SECOND * 5 / 2
            } else {
                guard.release().await.unwrap();
                if cause == "window" {
                    (SECOND * 4).saturating_sub(database.elapsed())
                } else {
                    SECOND * 5 / 2
                }
            };
            let free_at = Instant::now() + free_in;

            drop(jobs.join_next().await.unwrap().unwrap().unwrap());
            let delay = free_at.elapsed();
            assert!(delay < MS * 50, "seed {seed}: {delay:?} after a {cause}");
        }
    });
}

#[test]
fn queued_standbys_learn_together_that_their_window_is_used() {
    for_each_seed(async |seed| {
        let lockers = lockers_after_backlog(&mut database(StoreKind::OnDemand, seed), 30).await;
        let guard = lockers[0].lock("k").acquire().await.unwrap();
        let standbys: Vec<_> =
            lockers.iter().map(|it| spawn_waiter(it.lock("k").once_per(HOUR * 24))).collect();
        sleep(SECOND * 5).await;
        guard.release().await.unwrap();
        let released = Instant::now();
        for standby in standbys {
            let (result, ended) = standby.await.unwrap();
            assert!(result.unwrap_err().is_done());
            assert!(ended - released < MS * 1_200, "seed {seed}: {:?}", ended - released);
        }
    });
}

#[test]
fn without_a_backlog_jobs_and_short_waits_send_as_much_as_without_a_list() {
    type Request = fn(&Locker) -> LockBuilder;
    let requests: [Request; 3] = [
        |locker| locker.lock("k").wait(MS * 300),
        |locker| locker.lock("k").min_hold(MS * 100).wait(LONG_WAIT),
        |locker| locker.lock("k").once_per(MS * 100).wait(LONG_WAIT),
    ];
    for (seed, request) in seeds(50).flat_map(|seed| requests.map(|request| (seed, request))) {
        let [on_demand, unordered] = [StoreKind::OnDemand, StoreKind::Unordered].map(|store| {
            let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
            runtime.block_on(async {
                let mut database = database(store, seed);
                let lockers: Vec<_> = (0..6).map(|_| database.new_process().0).collect();
                repeat(&lockers, request, MS * 50, SECOND * 3).await;
                database.request_count()
            })
        });
        assert_eq!(on_demand, unordered, "seed {seed}");
    }
}

#[test]
fn a_dead_waiter_delays_the_next_by_under_two_seconds() {
    for_each_seed(async |seed| {
        let mut database = database(StoreKind::OnDemand, seed);
        let guard = database.new_process().0.lock("k").acquire().await.unwrap();
        let (dead, network) = database.new_process();
        spawn_waiter(dead.lock("k"));
        sleep(SECOND * 2).await;
        let next = spawn_waiter(database.new_process().0.lock("k"));
        sleep(SECOND * 2).await;
        network.set_partitioned(true);
        guard.release().await.unwrap();
        let released = Instant::now();
        let (result, acquired) = next.await.unwrap();
        assert!(result.is_ok() && acquired - released < SECOND * 2, "seed {seed}: {:?}", acquired - released);
    });
}
