//! Reads, calls and backs off until the work of one scheduled time is done, or this process stops trying.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::atomic::Ordering;
use std::time::Duration;

use jiff::Timestamp;

use super::ScheduledRun;
use super::job::Job;
use super::standby::{Blocker, Standby};
use crate::error::{LockError, format_with_causes};
use crate::lock::builder::failure::BoxError;
use crate::lock::state::retry::random_duration_up_to;
use crate::observe::scheduled as log;

const DEFAULT_MAX_RUNS: u32 = 3;
/// The delay before a rerun: its maximum, and the number by which the remaining wait is divided to fit it.
const FIRST_RERUN_DELAY: (Duration, u32) = (Duration::from_secs(30), 8);
const LATER_RERUN_DELAY: (Duration, u32) = (Duration::from_secs(300), 2);
/// The delay between two reads. It doubles if nobody would take over the run.
const MIN_READ_DELAY: Duration = Duration::from_secs(1);
pub(super) const MAX_READ_DELAY: Duration = Duration::from_secs(30);
/// The delay after a store error, which doubles too.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How long before the end of the wait the last read is sent.
const LAST_READ_MARGIN: Duration = Duration::from_millis(200);

/// How a read or a call has ended.
pub(super) enum Outcome {
    /// The work is done, by this call or another.
    Done,
    /// No call was made, or the process has stalled during one.
    TooLate,
    /// By a shutdown or `stop_on`, while no body was running.
    Stopped,
    /// The run has outlasted the shutdown's timeout, which is already logged.
    Cut,
    RunFailed(BoxError),
    /// The work may not be done, but this process can do no more for it.
    Abandoned(BoxError),
    StandingBy(Blocker),
    /// The key has read as free, but the attempt has found it busy.
    Raced(LockError),
    NotAcquired(LockError),
}

/// What has happened so far for one scheduled time.
struct Progress<'a> {
    job: &'a Job,
    time: Timestamp,
    runs: u32,
    reads: u32,
    races: u32,
    store_errors: u32,
    is_capped: bool,
    /// The error of a run that was to be repeated.
    retried_error: Option<String>,
}

impl Job {
    pub(super) async fn complete(
        &self,
        time: Timestamp,
        body: impl AsyncFnOnce(ScheduledRun) -> Result<(), BoxError> + Clone,
    ) -> Result<(), LockError> {
        let standby = Standby::new(self, time);
        let mut progress = Progress::new(self, time);
        let mut outcome = Outcome::TooLate;

        while let Some(left) = self.time_left(time) {
            progress.is_capped = left.is_capped;
            let next = match self.unless_stopped(standby.read()).await {
                Some(Continue(previous)) => self.call(time, &standby, previous, body.clone()).await?,
                Some(Break(outcome)) => outcome,
                None => Outcome::Stopped,
            };
            let delay = progress.delay_after(&next, &outcome);
            outcome = next;

            let Some(delay) = delay else { break };
            if !self.sleep(delay).await {
                outcome = Outcome::Stopped;
                break;
            }
        }

        progress.log_unless_done(&outcome);
        Ok(())
    }
}

impl<'a> Progress<'a> {
    fn new(job: &'a Job, time: Timestamp) -> Self {
        Self {
            job,
            time,
            runs: 0,
            reads: 0,
            races: 0,
            store_errors: 0,
            is_capped: false,
            retried_error: None,
        }
    }

    /// The delay before the next read, or `None` if there is none.
    fn delay_after(&mut self, outcome: &Outcome, before: &Outcome) -> Option<Duration> {
        let Self { job, time, .. } = *self;
        let left = job.time_left(time).map_or(Duration::ZERO, |left| left.for_calls);
        let may_read = left > 2 * LAST_READ_MARGIN;

        let delay = match outcome {
            Outcome::RunFailed(error) => {
                self.runs += 1;
                if !may_read || self.runs >= self.max_runs() {
                    return None;
                }
                let (max, divisor) = if self.runs == 1 { FIRST_RERUN_DELAY } else { LATER_RERUN_DELAY };
                let delay = max.min(left / divisor);
                log::retrying(&job.name, time, &**error, delay);
                self.retried_error = Some(format_with_causes(&**error));
                delay
            }
            Outcome::StandingBy(Blocker::ForcedRelease) => {
                if !matches!(before, Outcome::StandingBy(Blocker::ForcedRelease)) {
                    self.log_error("its run was ended by force; `lockattr reopen` allows another");
                }
                MIN_READ_DELAY
            }
            Outcome::StandingBy(blocker) if self.skips(blocker) => return None,
            // Read at once who has won, before the store can forget it.
            Outcome::Raced(_) if self.races == 0 => {
                self.races += 1;
                Duration::ZERO
            }
            Outcome::StandingBy(_) | Outcome::Raced(_) if job.rerun_failed() => MIN_READ_DELAY,
            Outcome::StandingBy(_) | Outcome::Raced(_) => {
                double(MIN_READ_DELAY, &mut self.reads).min(MAX_READ_DELAY)
            }
            // The store's clock is behind, and still in the window of an earlier time.
            Outcome::NotAcquired(LockError::Busy { used_window: Some(used), .. }) => {
                Some(used.next_in.max(MIN_RETRY_DELAY)).filter(|delay| *delay < left)?
            }
            Outcome::NotAcquired(error) if may_read && job.retries(error) => {
                let delay = double(MIN_RETRY_DELAY, &mut self.store_errors).min(MAX_RETRY_DELAY);
                let delay = delay + random_duration_up_to(delay, job.env().random());
                // Only once, since it may fail like this for hours.
                if !matches!(before, Outcome::NotAcquired(_)) {
                    log::retrying(&job.name, time, error, delay);
                }
                delay
            }
            _ => return None,
        };
        may_read.then(|| delay.min(left.saturating_sub(LAST_READ_MARGIN)))
    }

    fn max_runs(&self) -> u32 {
        if self.job.rerun_failed() { self.job.max_runs.unwrap_or(DEFAULT_MAX_RUNS) } else { 1 }
    }

    /// Without a `wait`, a job does not stand by. But after a store error, the run may be its own grant, which is being
    /// undone.
    fn skips(&self, blocker: &Blocker) -> bool {
        self.job.wait().is_zero()
            && match blocker {
                Blocker::ThisRun(_) | Blocker::OtherRun(_) => self.store_errors == 0,
                Blocker::Pause | Blocker::ForcedRelease => true,
                Blocker::OtherHolder(_) => false,
            }
    }

    fn log_unless_done(&self, outcome: &Outcome) {
        let Self { job, time, .. } = *self;
        // These ends are warnings at most, which would leave the failure before them unreported.
        if let Some(error) = &self.retried_error
            && matches!(
                outcome,
                Outcome::Stopped | Outcome::TooLate | Outcome::StandingBy(_) | Outcome::Raced(_)
            )
        {
            log::print_failure(&job.name, time, error);
        }

        match outcome {
            Outcome::Done | Outcome::Cut | Outcome::StandingBy(Blocker::ForcedRelease) => {}
            Outcome::TooLate => log::dropped(&job.name, time),
            Outcome::Stopped if job.is_stopped.load(Ordering::Relaxed) => log::left_by_stop(&job.name, time),
            Outcome::Stopped => log::left_by_shutdown(&job.name, time),
            Outcome::StandingBy(Blocker::Pause) => log::paused(&job.name, time),
            Outcome::StandingBy(blocker) if self.skips(blocker) => {}
            // A longer wait would change nothing.
            Outcome::StandingBy(Blocker::ThisRun(_))
                if self.store_errors == 0 && (self.is_capped || !job.rerun_failed()) => {}
            Outcome::StandingBy(Blocker::ThisRun(holder)) if !job.wait().is_zero() => {
                log::stopped_standing_by(&job.name, time, holder, self.is_capped);
            }
            Outcome::StandingBy(Blocker::OtherRun(holder)) => {
                let advice = log::advice_on_wait(self.is_capped);
                self.log_error(&format!("it is skipped, because {holder} for an earlier run; {advice}"));
            }
            Outcome::StandingBy(Blocker::ThisRun(holder) | Blocker::OtherHolder(holder)) => {
                self.log_error(holder);
            }
            Outcome::Raced(error) => log::stopped_standing_by(&job.name, time, error, self.is_capped),
            Outcome::NotAcquired(error) => log::gave_up(&job.name, time, error, None),
            Outcome::Abandoned(error) => log::gave_up(&job.name, time, &**error, None),
            Outcome::RunFailed(error) => {
                let could_run_again =
                    job.rerun_failed() && self.runs >= self.max_runs() && job.time_left(time).is_some();
                log::gave_up(&job.name, time, &**error, could_run_again.then_some(self.runs));
            }
        }
    }

    fn log_error(&self, reason: &str) {
        log::gave_up(&self.job.name, self.time, &*BoxError::from(reason), None);
    }
}

/// `first`, doubled for each earlier call with this `count`.
fn double(first: Duration, count: &mut u32) -> Duration {
    *count += 1;
    first * (1 << (*count - 1).min(16))
}
