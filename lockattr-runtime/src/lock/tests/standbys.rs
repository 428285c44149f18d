//! How often the calls behind a `once_per` run poll a waitlist, and how soon they notice its end.

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::*;
use crate::LockBuilder;
use crate::store::{Store, Verb};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);

/// A store with a waitlist and no wakeups, like a SQL server.
#[derive(Clone, Debug)]
struct Polled(FaultStore<MemoryStore>);

impl Store for Polled {
    crate::__forward_store!(0: info acquire waitlist renew release inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::Watch | Feature::Queue | Feature::LateSuccess | Feature::FinishCancelled => false,
            Feature::Waitlist => true,
            _ => self.0.supports(feature),
        }
    }
}

struct Cost {
    requests_per_waiter: usize,
    /// From the end of the run until its rerun, or until the last waiter has left if it succeeded.
    delay: Duration,
}

/// Lets `waiters` other processes wait behind a run of ten seconds that ends with `result`.
async fn wait_behind_run(
    waiters: usize,
    result: Result<(), ()>,
    configure: impl Fn(LockBuilder) -> LockBuilder,
) -> Cost {
    let store = Polled(FaultStore::new(store()));
    let request = |seed: usize| {
        let locker = Locker::simulated(store.clone(), &SimMachine::new(seed as u64));
        configure(locker.lock("k").rerun_failed(true))
    };

    let mut calls = JoinSet::new();
    let run = request(0).run_fallible(async |_| {
        for seed in 1..=waiters {
            calls.spawn(request(seed).run_fallible(async |_| Ok::<_, ()>(Instant::now())));
        }
        sleep(10 * SECOND).await;
        result
    });
    assert_eq!(Box::pin(run).await.expect("it is free"), result);
    let ended = Instant::now();
    let list_requests = store.0.faults().calls(Verb::Inspect);
    let requests = store.0.faults().calls(Verb::Acquire) + list_requests;

    let reruns: Vec<_> = calls.join_all().await.into_iter().flatten().flatten().collect();
    assert_eq!(reruns.len(), usize::from(result.is_err()));
    // Without a schedule, the calls wait on for the next window, which needs no entry.
    let later_requests = store.0.faults().calls(Verb::Inspect) - list_requests;
    assert!(later_requests <= 10 * waiters, "{later_requests} requests of {waiters} waiters");

    let delay = reruns.first().map_or(ended.elapsed(), |rerun| *rerun - ended);
    Cost { requests_per_waiter: requests / waiters, delay }
}

async fn assert_calm(result: Result<(), ()>, configure: impl Fn(LockBuilder) -> LockBuilder) {
    for waiters in [2, 40] {
        let Cost { requests_per_waiter, delay } = wait_behind_run(waiters, result, &configure).await;
        assert!(requests_per_waiter <= 30 && delay < SECOND, "{waiters}: {requests_per_waiter}, {delay:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn standbys_poll_rarely_and_react_within_a_second() {
    assert_calm(Err(()), |request| request.once_per(HOUR).wait(MINUTE)).await;
}

#[cfg(feature = "cron")]
#[tokio::test(start_paused = true)]
async fn a_schedule_makes_a_standby_even_with_a_short_wait() {
    // The window ends far from both the real time and the store's, which is at 13 minutes past the hour.
    let hour = jiff::Timestamp::now().as_second() / 3_600 % 24;
    let schedule = crate::Schedule::with_time_zone(&format!("0 {hour} * * *"), "UTC").expect("it is valid");
    for result in [Ok(()), Err(())] {
        assert_calm(result, |request| request.once_per_schedule(schedule.clone()).wait(MINUTE / 2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_with_a_short_window_or_wait_stays_fast() {
    for (window, wait) in [(HOUR, 59 * SECOND), (50 * SECOND, HOUR)] {
        let cost = wait_behind_run(1, Err(()), |request| request.once_per(window).wait(wait)).await;
        assert!(cost.delay < SECOND / 10, "{window:?}: {:?}", cost.delay);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_behind_another_waiter_learns_from_the_waitlist_that_it_is_done() {
    let store = Polled(FaultStore::new(store()));
    let [first, plain, second] =
        [0, 1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let run = tokio::spawn(first.lock("k").min_hold(7 * SECOND).run(async |_| sleep(3 * SECOND).await));
    sleep(SECOND / 2).await;
    let waiter = tokio::spawn(plain.lock("k").wait(MINUTE).run(async |_| ()));
    sleep(SECOND).await;

    let job = second.lock("k").min_hold(7 * SECOND).wait(MINUTE).stop_if_done(true);
    let error = job.run(async |_| ()).await.expect_err("the job has just run");
    assert!(error.is_done(), "{error}");
    run.await.unwrap().unwrap();
    waiter.await.unwrap().unwrap();
}
