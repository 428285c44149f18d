//! The future of a scheduled job, which can be stopped between two runs.

use std::fmt;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use crate::error::LockError;

/// The future that [`LockBuilder::on_schedule`](crate::LockBuilder::on_schedule) returns. Spawn or await it.
#[must_use = "a job does nothing until you spawn or await it"]
pub struct ScheduledJob<F> {
    pub(super) job: Pin<Box<F>>,
    pub(super) is_stopped: Arc<AtomicBool>,
}

impl<F: Future<Output = Result<(), LockError>>> ScheduledJob<F> {
    /// Runs the job until `signal` completes. It then starts nothing more, and returns after any run in progress.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # async fn sync() -> std::io::Result<()> { Ok(()) }
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let locker = lockattr::Locker::connect("memory:").await?;
    /// let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    /// let job = locker.lock("sync:7").on_schedule("@every 5m".parse()?, async |_run| sync().await);
    /// let job = tokio::spawn(job.stop_on(stopped));
    ///
    /// // The tenant has left.
    /// drop(stop);
    /// job.await??;
    /// # Ok(()) }
    /// ```
    ///
    /// To change a job's schedule, stop it and start another. The new job may start at once, since its key keeps it from
    /// overlapping with the old one's run. The run's [`shutdown_signal`](super::ScheduledRun::shutdown_signal) does not
    /// fire.
    ///
    /// # Errors
    ///
    /// Same as [`on_schedule`](crate::LockBuilder::on_schedule).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels a run in progress.
    pub async fn stop_on(mut self, signal: impl Future) -> Result<(), LockError> {
        let mut signal = pin!(signal);
        poll_fn(|cx| {
            // The job needs no waker for this, because it is polled right afterwards.
            if !self.is_stopped.load(Ordering::Relaxed) && signal.as_mut().poll(cx).is_ready() {
                self.is_stopped.store(true, Ordering::Relaxed);
            }
            self.job.as_mut().poll(cx)
        })
        .await
    }
}

impl<F: Future> Future for ScheduledJob<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        self.job.as_mut().poll(cx)
    }
}

impl<F> fmt::Debug for ScheduledJob<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScheduledJob").finish_non_exhaustive()
    }
}
