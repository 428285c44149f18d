//! Whether a process that has just started performs the run of the latest scheduled time.
//!
//! Invariant: it does so only if the job's record shows that the run was missed.

use std::time::Duration;

use jiff::Timestamp;

use super::job::Job;
use super::standby::has_window_end;
use crate::error::{LockError, Step};
use crate::lease::{Lease, Owner, RunOutcome};
use crate::lock::Locker;
use crate::lock::state::retry::random_duration_up_to;
use crate::observe::scheduled as log;
use crate::store::contract::Occasion;

const RETRY_DELAY: Duration = Duration::from_secs(2);

impl Job {
    pub(super) async fn may_catch_up(&self, time: Timestamp) -> bool {
        let mut failure = None;
        while !self.wait().is_zero() && self.time_left(time).is_some() {
            match self.unless_stopped(self.find_evidence(time)).await.map(|found| self.record_read(found)) {
                Some(Err(error)) => {
                    if !self.retries(failure.insert(error)) {
                        break;
                    }
                }
                found => return matches!(found, Some(Ok(true))),
            }
            self.sleep(RETRY_DELAY + random_duration_up_to(RETRY_DELAY, self.env().random())).await;
        }
        if let Some(error) = failure {
            log::gave_up(&self.name, time, &error, None);
        }
        false
    }

    /// Logs the reason if it returns `false`.
    async fn find_evidence(&self, time: Timestamp) -> Result<bool, LockError> {
        let locker = &self.request.locker;
        let record = locker.inspect(self.name.key()).await?;
        let now = self.now();
        let Some(window) = self.schedule.window_for(time, now) else { return Ok(false) };
        let run = record.as_ref().and_then(|record| record.last_run.as_ref());
        if run.is_some_and(|run| has_window_end(run, now + window.until_end)) {
            return Ok(true);
        }

        // A good run from shortly before has done this one's work, unless it was a late run of this same schedule.
        let is_moved = run.is_some_and(|run| {
            matches!(run.outcome, RunOutcome::Succeeded | RunOutcome::Running)
                && (window.since_start..window.since_start + window.previous_length / 2).contains(&run.age)
                && !has_window_end(run, now - window.since_start)
        });
        if record.is_none() || is_moved {
            log::not_caught_up(&self.name, time, self.has_limit());
            return Ok(false);
        }

        // The record may be from a snapshot or a replica that lacks the run.
        let may_be_forgotten = !self.rerun_failed()
            && time_since_server_changed(locker, self.name.key())
                .await?
                .is_some_and(|age| age < window.since_scheduled_time);
        if may_be_forgotten {
            log::may_be_forgotten(&self.name, time);
        }
        Ok(!may_be_forgotten)
    }
}

async fn time_since_server_changed(locker: &Locker, key: &str) -> Result<Option<Duration>, LockError> {
    let Some(monitor) = locker.inner.monitor.get() else { return Ok(None) };
    let lease = Lease {
        monitored_prefix_len: locker.prefix.len().try_into().ok(),
        ..Lease::new(locker.store_key(key), Owner::random(), Duration::ZERO)
    };
    let leases = [&lease];
    locker.send_admin_request(key, Step::Inspect, || monitor.check(&leases, Occasion::BeforeRequest)).await?;
    Ok(monitor.time_since_change(&lease))
}
