//! A single run of a scheduled job, started by hand.

use std::sync::Arc;
use std::time::Duration;

use super::job::Job;
use super::report::RunReport;
use super::{LockBuilder, ScheduledRun};
use crate::error::LockError;
use crate::options::Wait;
use crate::schedule::Schedule;
use crate::ticks;

impl LockBuilder {
    /// Runs an [`on_schedule`](Self::on_schedule) job now for its latest scheduled time, however late, unless that run is
    /// done. Use the job's own builder, schedule and body:
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # async fn write_report(_: lockattr::ScheduledRun) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(locker: lockattr::Locker) -> Result<(), Box<dyn std::error::Error>> {
    /// let nightly = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
    /// let report = locker.lock("report").rerun_failed(true).wait(Duration::from_secs(7200));
    ///
    /// match report.run_missed(nightly, write_report).await {
    ///     Err(error) if error.is_done() => println!("no run was missed"),
    ///     result => result??,
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// This makes one attempt, whatever the `wait` and `max_runs`, and returns the body's result. No standby repeats a
    /// success, and this process reports it in the metric of the job's last success. Without
    /// [`rerun_failed`](Self::rerun_failed), a run that has failed is done too, until you [reopen](crate::Locker::reopen)
    /// its window.
    ///
    /// # Errors
    ///
    /// Like [`run_fallible`](Self::run_fallible). In particular:
    ///
    /// - [`LockError::Busy`] if the job is running or [paused](LockError::is_paused), or its window is used.
    /// - [`LockError::InvalidOptions`] for an option that `on_schedule` does not support, or if this run could take the
    ///   place of the next one. That is in the last minute before it, or from halfway there if runs are less than two
    ///   minutes apart.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the run, as with [`run`](Self::run).
    #[doc(alias = "run_now", alias = "trigger")]
    pub async fn run_missed<E>(
        self,
        schedule: Schedule,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E>,
    ) -> Result<Result<(), E>, LockError> {
        let inner = Arc::clone(&self.locker.inner);
        // The run may be as late as the schedule allows, so `rerun_failed` needs no `wait` from the caller.
        let job = Job::new(self.wait(Wait::Forever), schedule);
        job.validate()?;

        // A window opens before its scheduled time, and the store's clock may be ahead.
        let time = match job.schedule.current_window() {
            Ok(window) if !window.is_near_boundary => window.scheduled_time,
            _ => {
                let reason =
                    "the next scheduled run is about to start, and this one would take its place".to_owned();
                return Err(LockError::InvalidOptions { locked: job.name, reason });
            }
        };

        job.request_with(Duration::ZERO)
            .run_fallible(async move |held| {
                let result =
                    body(ScheduledRun { held: held.clone(), time: ticks::to_system_time(time), inner }).await;
                RunReport::new(&job, time).finish(&held, result.is_ok());
                result
            })
            .await
    }
}
