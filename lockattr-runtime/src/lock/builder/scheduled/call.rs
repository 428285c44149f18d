//! One call of a job: the queue for its limit's permit, an attempt at its key, and the run.
//!
//! Invariant: a permit covers one attempt, and never a wait for the key. A standby that kept its permit would take it
//! from a job that could run.

use std::future::{pending, poll_fn};
use std::ops::ControlFlow::{Break, Continue};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use jiff::Timestamp;

use super::complete::{MAX_READ_DELAY, Outcome};
use super::job::Job;
use super::report::RunReport;
use super::standby::{Blocker, Standby};
use super::{LockBuilder, ScheduledRun};
use crate::error::{LockError, LossCause};
use crate::lease::LastRun;
use crate::lock::builder::failure::{BoxError, catch_panic};
use crate::observe::scheduled::{self as log, RunEnd};
use crate::rt::future::run_until_interrupted;
use crate::ticks;

impl Job {
    /// Fails only if every later call would too.
    pub(super) async fn call(
        &self,
        time: Timestamp,
        standby: &Standby<'_>,
        previous: Option<LastRun>,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), BoxError>,
    ) -> Result<Outcome, LockError> {
        let Some(left) = self.time_left(time) else { return Ok(Outcome::TooLate) };
        let report = &RunReport::new(self, time);
        let mut call = pin!(async move {
            match self.permit_request(time) {
                Some(permit) => {
                    self.attempt_with_permit(permit.wait(left.for_calls), standby, report, body).await
                }
                None => self.attempt(previous, report, body).await,
            }
        });

        let mut stopped = pin!(self.stopped());
        let outcome = poll_fn(|cx| {
            // Dropping the call undoes any grant.
            if !report.has_begun() {
                // Inside a leader or another job, the shutdown itself would let the call go on.
                if stopped.as_mut().poll(cx).is_ready() {
                    return Poll::Ready(Ok(Outcome::Stopped));
                }
                // After a stall, the call would run this time's body in the next one's window.
                if self.now() > left.starts_by {
                    return Poll::Ready(Ok(Outcome::TooLate));
                }
            }
            catch_panic("job", || call.as_mut().poll(cx))
                .map(|result| result.unwrap_or_else(|panic| Ok(Outcome::RunFailed(panic))))
        });
        let outcome = outcome.await?;
        report.end(if matches!(outcome, Outcome::Cut) { RunEnd::Cancelled } else { RunEnd::Failed });
        Ok(outcome)
    }

    async fn attempt_with_permit(
        &self,
        permit: LockBuilder,
        standby: &Standby<'_>,
        report: &RunReport<'_>,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), BoxError>,
    ) -> Result<Outcome, LockError> {
        // Kept apart from the permit's result, because a permit that is lost after the run must not hide its success.
        let mut outcome = None;
        let (slot, has_permit) = (&mut outcome, &AtomicBool::new(false));
        let queued = permit.run(async move |_| {
            has_permit.store(true, Ordering::Relaxed);
            *slot = Some(match standby.read().await {
                Continue(previous) => self.attempt(previous, report, body).await,
                Break(outcome) => Ok(outcome),
            });
        });

        // The store may forget another process's run long before this one's turn, so it has to learn of that run meanwhile.
        let reading = async {
            loop {
                ticks::sleep(self.env(), MAX_READ_DELAY).await;
                let read =
                    if has_permit.load(Ordering::Relaxed) { pending().await } else { standby.read().await };
                match read {
                    Continue(_) | Break(Outcome::NotAcquired(_)) => {}
                    Break(_) if has_permit.load(Ordering::Relaxed) => {}
                    Break(outcome) => return outcome,
                }
            }
        };
        let queued = match run_until_interrupted(pin!(reading), pin!(queued)).await {
            Ok(queued) => queued,
            Err(outcome) => return Ok(outcome),
        };

        match (queued, outcome) {
            (_, Some(outcome)) => outcome,
            (Ok(()), None) => Ok(Outcome::TooLate),
            // Another process may have got a permit for this run.
            (Err(LockError::Busy { locked, .. }), None) => Ok(match standby.read().await {
                Break(outcome @ (Outcome::Done | Outcome::StandingBy(Blocker::ThisRun(_)))) => outcome,
                _ => Outcome::Abandoned(
                    format!(
                        "its limit {locked} had no permit in time; raise the `limit`, or shorten the runs"
                    )
                    .into(),
                ),
            }),
            // During a deployment, others may hold the key with another number of permits.
            (Err(error @ LockError::InvalidOptions { .. }), None) => Ok(Outcome::NotAcquired(error)),
            (Err(error), None) => self.classify(error, report),
        }
    }

    async fn attempt(
        &self,
        previous: Option<LastRun>,
        report: &RunReport<'_>,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), BoxError>,
    ) -> Result<Outcome, LockError> {
        let request = self.scheduled_request(report.time, previous.as_ref());
        match request.run_fallible(async move |held| report.run(held, body).await).await {
            Ok(Ok(())) => Ok(Outcome::Done),
            Ok(Err(error)) => Ok(Outcome::RunFailed(error)),
            Err(error) => self.classify(error, report),
        }
    }

    fn classify(&self, error: LockError, report: &RunReport<'_>) -> Result<Outcome, LockError> {
        Ok(match error {
            _ if error.is_done() => {
                // Otherwise a run that has failed is done too. The success may be hours old, so it is not dated now.
                if self.rerun_failed() {
                    self.metrics.set_last_success(ticks::to_system_time(report.time));
                }
                Outcome::Done
            }
            // The run has succeeded, so a retry would repeat it.
            _ if error.has_finished() => {
                log::gave_up(&self.name, report.time, &error, None);
                Outcome::Done
            }
            LockError::ShuttingDown { .. } => Outcome::Stopped,
            LockError::Lost { cause: LossCause::ShutDown, .. } => Outcome::Cut,
            LockError::Lost { .. } if report.has_begun() => Outcome::RunFailed(error.into()),
            LockError::Busy { used_window: None, .. } => Outcome::Raced(error),
            LockError::Busy { .. }
            | LockError::QueueFull { .. }
            | LockError::Lost { .. }
            | LockError::Store { .. }
            | LockError::Setup { .. } => Outcome::NotAcquired(error),
            _ => return Err(error),
        })
    }
}
