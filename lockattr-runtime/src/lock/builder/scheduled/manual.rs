//! A single run of a scheduled job, started by hand.

use std::panic::resume_unwind;

use tokio::sync::oneshot;
use tracing::Instrument as _;

use super::job::Job;
use super::report::RunReport;
use super::{LockBuilder, ScheduledRun};
use crate::error::{LockError, WaitLimit};
use crate::lock::builder::failure::BoxError;
use crate::observe::scheduled::{self as log, RunEnd};
use crate::rt::future::BoxFuture;
use crate::schedule::Schedule;

impl LockBuilder {
    /// Runs an [`on_schedule`](Self::on_schedule) job now, as for a "run now" button. Use the job's own builder, schedule
    /// and body:
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # async fn write_report(_: lockattr::ScheduledRun) -> std::io::Result<()> { Ok(()) }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locker = lockattr::Locker::connect("memory:").await?;
    /// let nightly = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
    /// locker.lock("report").run_now(nightly, write_report).await??;
    /// # Ok(()) }
    /// ```
    ///
    /// If the run of the latest scheduled time is still due, this performs it, so no standby repeats a success. Otherwise
    /// it is an *extra run*, and the next scheduled run still happens. Either kind records its outcome, and counts in the
    /// job's metrics. [`run.time()`](ScheduledRun::time) is the latest scheduled time that has passed.
    ///
    /// This makes one attempt, whatever the `wait`, `jitter` and `max_runs`, and returns the body's result.
    ///
    /// # Errors
    ///
    /// Like [`run_fallible`](Self::run_fallible). In particular:
    ///
    /// - [`LockError::Busy`] if the job is running or [paused](LockError::is_paused), or its [`limit`](Self::limit) is full.
    /// - [`LockError::InvalidOptions`] for an option that `on_schedule` does not support.
    ///
    /// # Panics
    ///
    /// Panics outside a Tokio runtime, and if the body panics.
    ///
    /// # Cancel safety
    ///
    /// The run has its own task, and continues if this future is dropped, as when a client disconnects. Its failure is then
    /// logged. A [shutdown](crate::Locker::shutdown) waits for it.
    #[doc(alias = "trigger")]
    pub async fn run_now<E, F>(
        self,
        schedule: Schedule,
        body: impl FnOnce(ScheduledRun) -> F + Send + 'static,
    ) -> Result<Result<(), E>, LockError>
    where
        E: Into<Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        let locked = self.first_key_name();
        let job = Job::new(self, schedule);
        let (sender, mut receiver) = oneshot::channel();
        let task = async move {
            let error: BoxError =
                match sender.send(job.run_by_hand(true, async move |run| body(run).await).await) {
                    Err(Ok(Err(error))) => error.into(),
                    Err(Err(error)) => error.into(),
                    _ => return,
                };
            log::manual_run_failed(&job.name, &*error);
        };

        match tokio::spawn::<BoxFuture<'static, ()>>(Box::pin(task.in_current_span())).await {
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            // Only the end of the runtime cancels the task.
            _ => receiver.try_recv().unwrap_or(Err(LockError::ShuttingDown { locked })),
        }
    }

    /// Runs an [`on_schedule`](Self::on_schedule) job now for its latest scheduled time, however late, unless that run is
    /// done. Use the job's own builder, schedule and body:
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # async fn write_report(_: lockattr::ScheduledRun) -> std::io::Result<()> { Ok(()) }
    /// # async fn example(locker: lockattr::Locker) -> Result<(), Box<dyn std::error::Error>> {
    /// let nightly = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
    /// let report = locker.lock("report").rerun_failed(true);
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
    /// - [`LockError::Busy`] if the job is running or [paused](LockError::is_paused), its window is used, or its `limit` is
    ///   full.
    /// - [`LockError::InvalidOptions`] for an option that `on_schedule` does not support, or if this run could take the
    ///   place of the next one. That is in the last minute before it, or from halfway there if runs are less than two
    ///   minutes apart.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the run, as with [`run`](Self::run).
    pub async fn run_missed<E>(
        self,
        schedule: Schedule,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E>,
    ) -> Result<Result<(), E>, LockError> {
        Job::new(self, schedule).run_by_hand(false, body).await
    }
}

impl Job {
    async fn run_by_hand<E>(
        &self,
        allows_extra_run: bool,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E>,
    ) -> Result<Result<(), E>, LockError> {
        self.validate()?;
        let run = self.attempt_by_hand(allows_extra_run, body);
        let mut result = match self.permit_request(self.now()) {
            Some(permit) => permit.run(async move |_| run.await).await.flatten(),
            None => run.await,
        };
        if let Err(LockError::Busy { wait_limit: limit @ (WaitLimit::Wait | WaitLimit::Schedule), .. }) =
            &mut result
        {
            *limit = WaitLimit::ManualRun;
        }
        result
    }

    async fn attempt_by_hand<E>(
        &self,
        allows_extra_run: bool,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E>,
    ) -> Result<Result<(), E>, LockError> {
        let previous =
            self.request.locker.inspect_job(self.name.key()).await?.and_then(|record| record.last_run);

        // Nothing is awaited between this and the attempt, which would otherwise take the window of a later time.
        let now = self.now();
        // A window opens before its scheduled time, and the store's clock may be ahead.
        let may_use_window = self.schedule.current_window(now).is_ok_and(|window| !window.is_near_boundary);
        let Some(time) = self.schedule.latest_run_at(now).filter(|_| may_use_window || allows_extra_run)
        else {
            return Err(self.invalid(
                "the next scheduled run is about to start, and this one would take its place".to_owned(),
            ));
        };

        let report = RunReport::new(self, time);
        let mut body = Some(body);
        if may_use_window {
            match attempt(self.scheduled_request(time, previous.as_ref()), &report, &mut body).await {
                Err(LockError::Busy { used_window: Some(_), .. }) if allows_extra_run => {}
                result => return result,
            }
        }
        attempt(self.extra_request(time, previous.as_ref()), &report, &mut body).await
    }
}

/// Takes the body only if the key is granted.
async fn attempt<E>(
    request: LockBuilder,
    report: &RunReport<'_>,
    body: &mut Option<impl AsyncFnOnce(ScheduledRun) -> Result<(), E>>,
) -> Result<Result<(), E>, LockError> {
    let result = request
        .run_fallible(async move |held| report.run(held, body.take().expect("a job runs once")).await)
        .await;
    report.end(RunEnd::Failed);
    result
}
