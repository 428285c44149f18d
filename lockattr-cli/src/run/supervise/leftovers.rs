//! Says which process keeps a job from ending, or has outlasted its grace period.

use std::time::SystemTime;

use lockattr::Schedule;

use super::{Supervisor, TerminationStage};
use crate::args::{OncePer, RunArguments};
use crate::format::{format_exact_duration, format_rounded_duration};
use crate::run::quoted_keys;
use crate::run::report::print_warning;

fn job_schedule(options: &RunArguments) -> Option<&Schedule> {
    match &options.once_per {
        Some(OncePer::Schedule(schedule)) if options.is_job => Some(schedule),
        _ => None,
    }
}

/// The scheduled time after that of a `job` that starts now, which may be a little early.
pub(super) fn next_scheduled_time(options: &RunArguments) -> Option<SystemTime> {
    let schedule = job_schedule(options)?;
    schedule.next_after(SystemTime::now() + schedule.max_wait())
}

impl Supervisor<'_> {
    /// Call this when the command exits. Its leftovers are not to blame for a time that it has overrun itself.
    pub(super) fn skip_overrun_times(&mut self) {
        let next = job_schedule(self.options).and_then(|schedule| schedule.next_after(SystemTime::now()));
        self.warn_of_leftovers_at = self.warn_of_leftovers_at.max(next);
    }

    pub(super) fn warn_of_leftovers_if_due(&mut self) {
        if self.has_command_exited
            && self.stage == TerminationStage::Running
            && self.warn_of_leftovers_at.take_if(|at| *at <= SystemTime::now()).is_some()
        {
            let keys = quoted_keys(self.options);
            print_warning(&format!(
                "job {keys} is due again, but no host can start it: {}",
                self.describe_leftovers()
            ));
        }
    }

    pub(super) fn describe_leftovers(&self) -> String {
        format!(
            "the command has exited, but left {} in the background; let the script end it, unless it is work",
            self.job.describe_member()
        )
    }

    /// Reports that `process` was sent `signal` after its grace period. A run that does not wait for its children has
    /// its own warning.
    pub(super) fn warn_of_kill(&self, process: &str, signal: &str) {
        if self.options.is_job || self.options.wait_for_children && self.output.is_human_readable() {
            // The estimate of the TTL is a little low.
            let cap = (self.effective_ttl + self.effective_ttl / 20).min(self.options.expires) / 3;
            print_warning(&format!(
                "sent {signal} to {process}, which had not stopped in time; if it needs longer, raise --kill-after from {}, \
                 which is capped at a third of --expires, here {}",
                format_exact_duration(self.options.kill_after),
                format_rounded_duration(cap)
            ));
        }
    }
}
