//! Counts each run of a job once, and warns of a run that hangs or is cut short.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;

use super::ScheduledRun;
use super::job::Job;
use crate::held::Held;
use crate::observe::scheduled::{self as log, RunEnd};
use crate::rt::future::run_until_interrupted;
use crate::schedule::Calendar;
use crate::ticks;

const OVERRUN_WARNING_INTERVAL: Duration = Duration::from_hours(1);

/// The report of one call. It outlives the body, so that it can tell a dropped job from a panic or a lost lock.
pub(super) struct RunReport<'a> {
    job: &'a Job,
    pub(super) time: Timestamp,
    has_begun: AtomicBool,
    is_running: AtomicBool,
    is_shutdown_logged: AtomicBool,
}

impl<'a> RunReport<'a> {
    pub(super) fn new(job: &'a Job, time: Timestamp) -> Self {
        Self {
            job,
            time,
            has_begun: false.into(),
            is_running: false.into(),
            is_shutdown_logged: false.into(),
        }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Relaxed)
    }

    pub(super) async fn run<E>(
        &self,
        held: Held,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), E>,
    ) -> Result<(), E> {
        self.has_begun.store(true, Ordering::Relaxed);
        self.is_running.store(true, Ordering::Relaxed);
        self.job.metrics.adjust_running(1.0);

        let inner = Arc::clone(&self.job.request.locker.inner);
        let run = ScheduledRun { held: held.clone(), time: ticks::to_system_time(self.time), inner };
        let Ok(result) = run_until_interrupted(pin!(self.watch()), pin!(body(run))).await;
        self.finish(&held, result.is_ok());
        result
    }

    /// Logs the warnings that come due during the run.
    async fn watch(&self) -> ! {
        let Ok(never) =
            run_until_interrupted(pin!(self.warn_if_shutdown_times_out()), pin!(self.warn_of_overruns()))
                .await;
        never
    }

    /// Counts a run whose body has returned.
    fn finish(&self, held: &Held, is_ok: bool) {
        if is_ok && !held.holds().any(|hold| hold.shutdown.needs_rerun.load(Ordering::Acquire)) {
            self.end(RunEnd::Succeeded);
            self.job.metrics.set_last_success(self.job.env().wall());
        } else {
            self.end(RunEnd::Failed);
        }
    }

    /// Counts the run. Returns `false` if it has not begun, or is already counted.
    pub(super) fn end(&self, end: RunEnd) -> bool {
        let was_running = self.is_running.swap(false, Ordering::Relaxed);
        // Adding zero registers the series with a recorder that was installed after the job began.
        self.job.metrics.count_runs(end, was_running.into());
        self.job.metrics.adjust_running(-f64::from(was_running));
        was_running
    }

    /// A process usually exits right after its shutdown, long before the run loses its lock.
    async fn warn_if_shutdown_times_out(&self) -> ! {
        let mut shutdown_timed_out = self.job.request.locker.inner.shutdown_timed_out.subscribe();
        drop(shutdown_timed_out.wait_for(|has_ended| *has_ended).await);
        log::print_failure(&self.job.name, self.time, "the run has outlasted the shutdown's timeout");
        log::left_by_shutdown(&self.job.name, self.time);
        self.is_shutdown_logged.store(true, Ordering::Relaxed);
        // The shutdown waits for this.
        drop(shutdown_timed_out);
        pending().await
    }

    async fn warn_of_overruns(&self) -> ! {
        if self.job.request.options.max_hold.is_some() {
            pending::<()>().await;
        }
        let mut calendar = Calendar::new(self.job.schedule.clone(), self.time);
        loop {
            ticks::next_tick(self.job.env(), &mut calendar, drop).await;
            let mut next_warning = self.job.next_overrun_warning.lock();
            if *next_warning <= self.job.env().now() {
                *next_warning = self.job.env().now() + OVERRUN_WARNING_INTERVAL;
                log::still_running(&self.job.name, self.time);
            }
        }
    }
}

impl Drop for RunReport<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.end(RunEnd::Failed);
        } else if self.end(RunEnd::Cancelled) && !*self.is_shutdown_logged.get_mut() {
            log::dropped_during_run(&self.job.name, self.time);
        }
    }
}
