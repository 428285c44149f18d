//! Waits for the times of a schedule.

use std::time::{Duration, SystemTime};

use jiff::Timestamp;

use crate::rt::keeper::Keeper;
use crate::schedule::{Calendar, Due, MAX_SLEEP, Schedule};
use crate::time::Moment;

const THREAD_RETRY_INTERVAL: Duration = Duration::from_millis(1);

/// Waits for each time of a [`Schedule`], like Tokio's `Interval`. It needs no store, and works on any executor.
///
/// ```no_run
/// # extern crate lockattr_runtime as lockattr;
/// # async fn report(_: &lockattr::Schedule) {}
/// # async fn run() -> Result<(), lockattr::InvalidSchedule> {
/// let schedule = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
/// let mut ticks = schedule.ticks();
/// loop {
///     ticks.tick().await;
///     report(&schedule).await;
/// }
/// # }
/// ```
///
/// A tick is never early by the wall clock. Times that are missed during a long run or a suspend give one late tick, or
/// none if the next time is so close that a call would count for it.
///
/// A step of the clock is noticed within a minute. A step back repeats no tick, unless it is longer than the time between
/// two ticks.
#[derive(Debug)]
#[must_use = "nothing happens until `tick` is awaited"]
#[doc(alias = "interval", alias = "scheduler", alias = "ticker")]
pub struct Ticks(Calendar);

impl Schedule {
    /// Returns a ticker whose first tick is the next scheduled time.
    pub fn ticks(&self) -> Ticks {
        Ticks(Calendar::new(self.clone(), Timestamp::now()))
    }
}

impl Ticks {
    /// Also ticks at once if the latest scheduled time is less than `allowance` ago. A new process then takes over a run
    /// that a deployment has cut short.
    ///
    /// If the job's first deployment falls within the allowance, it repeats the run of the scheduler that it replaces.
    pub fn start_within(mut self, allowance: Duration) -> Self {
        self.0.start_earlier(allowance);
        self
    }

    /// Waits for the next tick, and returns its scheduled time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, no tick is lost.
    pub async fn tick(&mut self) -> SystemTime {
        loop {
            match self.0.poll(Timestamp::now()) {
                Due::Now(time) => return time.try_into().unwrap_or_else(|_| SystemTime::now()),
                Due::After(delay) => sleep(delay.min(MAX_SLEEP)).await,
            }
        }
    }
}

async fn sleep(delay: Duration) {
    if let Ok(keeper) = Keeper::get_or_start() {
        return keeper.sleep_until(Moment::now() + delay).await;
    }
    // The process is at its limit of threads, which may pass. No timer is certain to exist meanwhile.
    std::thread::sleep(THREAD_RETRY_INTERVAL);
    tokio::task::yield_now().await;
}
