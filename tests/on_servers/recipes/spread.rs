//! The manual's job without a schedule, when its latest host has to wait for as long as it may.

use std::time::Duration;

use lockattr::store::MemoryStore;
use lockattr::{LockError, Locker, SimMachine, distributed_lock};
use tokio::time::{Instant, sleep, sleep_until};

const GUIDE: &str = include_str!("../../../docs/reference/jobs.md");
const INTERVAL: Duration = Duration::from_secs(60);

/// The number that follows `words` in the example.
fn seconds_after(words: &str) -> Duration {
    let example = GUIDE.split_once("Every host calls this once a minute").unwrap().1;
    let number = example.split_once(words).unwrap().1.split([' ', ',']).next().unwrap();
    Duration::from_secs(number.parse().unwrap())
}

#[distributed_lock(
    keys = ["poll-feeds", "feeds"], locker = locker, on_busy = skip_done,
    min_hold = seconds_after("min_hold = "), expires = seconds_after("expires = "), wait = seconds_after("wait = ")
)]
async fn poll_feeds(locker: &Locker) -> Result<Option<()>, LockError> {
    Ok(Some(()))
}

#[tokio::test(start_paused = true)]
async fn the_latest_run_does_not_make_the_next_look_done() {
    let clock = SimMachine::new(0);
    let store = MemoryStore::with_clock(move || (clock.now(), Duration::from_nanos(clock.now().as_nanos())));
    let locker = Locker::simulated(store, &SimMachine::new(1));
    let next_run = Instant::now() + INTERVAL;
    let other_job = locker.lock("feeds").acquire().await.unwrap();

    sleep(seconds_after("start within ")).await;
    let (late, ()) = tokio::join!(poll_feeds(&locker), async {
        sleep(seconds_after("wait = ").mul_f64(0.95)).await;
        other_job.release().await.unwrap();
    });
    assert_eq!(late.unwrap(), Some(()));

    sleep_until(next_run).await;
    assert_eq!(poll_feeds(&locker).await.unwrap(), Some(()));
}
