//! Checks that each job ran as often as its options allow. Each key stands for one window or minimum hold.
//!
//! A run *counts* if it uses the window: any run of a plain `once_per` job, and a success of a `rerun_failed` job.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Report;
use super::grants::{Call, Grant, Timeline};
use crate::history::Outcome;
use crate::jobs::JobKind;
use crate::rows::Rule;

/// Everything that happened to one key.
struct JobHistory<'a> {
    timeline: &'a Timeline,
    key: &'a str,
    reruns_failed: bool,
    /// The clients' calls and runs, without the final pass.
    calls: Vec<&'a Call>,
    runs: Vec<&'a Grant>,
    was_granted_in_final_pass: bool,
}

pub(super) fn check(timeline: &Timeline, report: &mut Report, ttl: Duration) {
    let mut runs = timeline.grants_by_key();
    let mut calls: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in timeline.calls.values() {
        calls.entry(&call.keys[0]).or_default().push(call);
    }
    for (key, calls) in calls {
        let Some(&was_granted_in_final_pass) = timeline.final_calls.get(key) else {
            report.add_violation(Rule::Undeclared, || format!("the final pass skipped {key}"));
            continue;
        };
        let job = JobHistory {
            timeline,
            key,
            reruns_failed: JobKind::from_key(key) != Some(JobKind::OncePer),
            calls,
            runs: runs.remove(key).unwrap_or_default(),
            was_granted_in_final_pass,
        };
        job.check_not_repeated(report);
        job.check_unused_window_reopens(report);
        job.check_success_is_recorded(report, ttl);
    }
}

impl<'a> JobHistory<'a> {
    fn counted_runs(&self) -> impl Iterator<Item = &'a Grant> {
        self.runs.iter().copied().filter(|run| run.finished || !self.reruns_failed)
    }

    fn was_killed(&self, pid: u32) -> bool {
        self.timeline.killed.contains_key(&pid)
    }

    /// Nothing runs after a counted run. The exception is a success whose lease may have expired before its release.
    fn check_not_repeated(&self, report: &mut Report) {
        for run in self.counted_runs() {
            let is_recorded = !self.reruns_failed || self.timeline.was_released_while_valid(run);
            // A run that starts before the earlier lease could expire is no takeover.
            let repeat = self.runs.iter().find(|later| {
                later.token > run.token && (is_recorded || later.checked_from < run.valid_until)
            });
            if repeat.is_some() || (is_recorded && self.was_granted_in_final_pass) {
                report.add_violation(Rule::RepeatedRun, || {
                    let repeat = repeat.map_or_else(|| "the final pass".to_owned(), |later| later.describe());
                    format!("{}, and then {repeat}", run.describe())
                });
            }
        }
    }

    /// A job without a counted run can still run.
    fn check_unused_window_reopens(&self, report: &mut Report) {
        // Without `rerun_failed`, a grant uses the window if its process dies, or its lock is lost, before the body starts.
        let may_use_window =
            |call: &&Call| self.was_killed(call.pid) || matches!(call.outcome, Some(Outcome::Lost { .. }));
        let is_excused = !self.reruns_failed && self.calls.iter().any(may_use_window);
        if !self.was_granted_in_final_pass && self.counted_runs().next().is_none() && !is_excused {
            report.add_violation(Rule::WastedWindow, || {
                let calls: Vec<_> = self.calls.iter().map(|call| call.describe()).collect();
                format!("the final pass was denied {} after: {}", self.key, calls.join("; "))
            });
        }
    }

    /// A success is recorded, however late, if its process survives and nobody takes over. Any other call of the key
    /// might have taken over without learning of it, so only a key's sole call proves a violation.
    fn check_success_is_recorded(&self, report: &mut Report, ttl: Duration) {
        let ([_], [run]) = (self.calls.as_slice(), self.runs.as_slice()) else { return };
        if !self.reruns_failed || !run.finished || self.was_killed(run.pid) {
            return;
        }
        if run.left_at.is_some_and(|left_at| self.timeline.is_disturbed_throughout(left_at, ttl)) {
            report.late_successes += 1;
        }
        if self.was_granted_in_final_pass {
            report.add_violation(Rule::LostSuccess, || format!("the final pass repeated {}", run.describe()));
        }
    }
}
