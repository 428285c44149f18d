//! What a job's record says about one scheduled time. A standby only reads, which costs the store least.
//!
//! Invariant: a read ends the standby in silence only if it shows the outcome of this time's run. In any doubt, the job
//! makes an attempt, and the store decides.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;

use super::complete::Outcome;
use super::job::Job;
use crate::error::LockError;
use crate::lease::{LastRun, Record, RecordState, RunOutcome};
use crate::lock::Locker;
use crate::lock::engine::takeover::release_leases_of_dead_holders;
use crate::schedule::WINDOW_END_TOLERANCE;
use crate::ticks;

/// Why a job stands by.
pub(super) enum Blocker {
    Pause,
    /// This time's run was ended by force, and an operator may still reopen its window.
    ForcedRelease,
    /// Each of these has the description of the holder.
    ThisRun(String),
    OtherRun(String),
    OtherHolder(String),
}

pub(super) struct Standby<'a> {
    job: &'a Job,
    time: Timestamp,
    window_end: Timestamp,
    /// Only set without `rerun_failed`. The store may forget the run, but this process does not.
    has_seen_run: AtomicBool,
}

impl<'a> Standby<'a> {
    pub(super) fn new(job: &'a Job, time: Timestamp) -> Self {
        let until_end = job.schedule.window_for(time, time).map_or(Duration::ZERO, |window| window.until_end);
        Self { job, time, window_end: time + until_end, has_seen_run: false.into() }
    }

    /// Continues with the key's last run if the job should make an attempt.
    pub(super) async fn read(&self) -> ControlFlow<Outcome, Option<LastRun>> {
        let (job, has_seen_run) = (self.job, self.has_seen_run.load(Ordering::Relaxed));
        let record = match job.record_read(job.request.locker.inspect_job(job.name.key()).await) {
            Ok(record) => record,
            Err(error) if error.is_retryable() || has_seen_run => {
                return Break(Outcome::NotAcquired(error));
            }
            // The attempt will report a lasting error, or show that only reading is impossible.
            Err(_) => None,
        };
        let run = record.as_ref().and_then(|record| record.last_run.as_ref());
        let this_run = run.filter(|run| has_window_end(run, self.window_end));

        let gave_up = |reason: &str| Break(Outcome::Abandoned(reason.into()));
        match this_run.map(|run| (run.outcome, run.is_provisional)) {
            Some((RunOutcome::Succeeded, _)) => {
                job.metrics.set_last_success(ticks::to_system_time(self.time));
                return Break(Outcome::Done);
            }
            Some((RunOutcome::ForceReleased, true)) if job.rerun_failed() => {
                return Break(Outcome::StandingBy(Blocker::ForcedRelease));
            }
            _ if job.rerun_failed() => {}
            Some((RunOutcome::Failed, false)) => return Break(Outcome::Done),
            Some((RunOutcome::Running, _)) => self.has_seen_run.store(true, Ordering::Relaxed),
            Some((RunOutcome::Expired | RunOutcome::ForceReleased, _)) => {
                return gave_up(
                    "its run has crashed or was ended by force, and no success is recorded; check that run's log",
                );
            }
            None if has_seen_run => {
                return gave_up(
                    "the store has lost the record of a run that had begun, and without `rerun_failed` it is not \
                     repeated; check that run's log",
                );
            }
            _ => {}
        }

        let blocker = match record.as_ref().map(|record| (&record.state, record.is_paused)) {
            None | Some((RecordState::Free, _)) => return Continue(run.cloned()),
            Some((_, true)) => Blocker::Pause,
            Some((RecordState::Held { holder, .. }, _)) => {
                let text = format!("{} is held by {holder}", job.name);
                match run.filter(|run| run.outcome == RunOutcome::Running) {
                    Some(_) if this_run.is_some() => Blocker::ThisRun(text),
                    Some(run) if run.records_outcome => Blocker::OtherRun(text),
                    _ => Blocker::OtherHolder(text + "; give the job a key of its own"),
                }
            }
            Some(_) => Blocker::OtherHolder(format!("{} is shared, or in a minimum hold", job.name)),
        };
        Break(Outcome::StandingBy(blocker))
    }
}

/// Whether the key's last `once_per` grant was for the window that ends at `end`. A run's age could not show that, because
/// an extra run may start in any window. Both times come from the schedule, so this compares no clocks.
pub(super) fn has_window_end(run: &LastRun, end: Timestamp) -> bool {
    run.window_end.abs_diff(end.duration_since(Timestamp::UNIX_EPOCH).unsigned_abs()) <= WINDOW_END_TOLERANCE
}

impl Locker {
    /// For jobs that stand by: like `inspect`, but takes over from a dead process on this host, as an attempt would. The
    /// key then reads as it will once that release has arrived.
    #[doc(hidden)]
    pub async fn inspect_job(&self, key: &str) -> Result<Option<Record>, LockError> {
        let Some(mut record) = self.inspect(key).await? else { return Ok(None) };
        if let RecordState::Held { holder, .. } = &record.state
            && self.inner.journaling.is_enabled()
            && self.lock_delay.is_zero()
            && release_leases_of_dead_holders(&self.inner, &[self.store_key(key)], Some(holder.pid), false)
        {
            record.state = RecordState::Free;
            record.last_run.iter_mut().for_each(|run| run.outcome = RunOutcome::Expired);
        }
        Ok(Some(record))
    }
}
