//! What a job is promised, checked against the store's grants once the faults have ended:
//!
//! - A window or minimum hold has at most one run that counts.
//! - A grant without such a run does not keep the job from running.
//! - A success is not repeated if it could be recorded.
//! - A scheduled run shows as a success only if it was one, and as a failure only if it was not.
//! - Nothing is granted during a pause.

use std::sync::Arc;
use std::time::Duration;

use lockattr::lease::RunOutcome;
use lockattr::{LockError, Wait};
use tokio::time::sleep;

use crate::rng::Rng;
use crate::simulation::actor::run_checked_call;
use crate::simulation::call_spec::{CallSpec, CallStyle};
use crate::simulation::history::{Situation, Violation};
use crate::simulation::oracle::{ExclusiveLease, LeaseEnd};
use crate::simulation::scenario::{Job, Scenario};
use crate::simulation::world::World;

/// Calls the job once more on each key, and then checks all its runs. The network was healed at `healed_at`.
pub(in crate::simulation) async fn check_job(
    world: &Arc<World>,
    job: Job,
    healed_at: Duration,
    rng: &mut Rng,
) {
    sleep(time_to_record(&world.scenario)).await;
    for key in (0..world.scenario.keys).map(|index| format!("key-{index}")) {
        if world.scenario.job_pauses {
            world.oracle.pause(&key, Duration::ZERO);
        }
        let checker = KeyChecker { world, job, key: &key, healed_at };
        if job.records_outcome {
            checker.check_outcome();
        }
        checker.call_again(rng).await;
        checker.check_runs();
    }
    // A locker may watch for a late grant for as long as that could waste a window, by a clock that may be slow.
    let window = job.once_per.unwrap_or_default();
    sleep(window + window / 50).await;
}

/// How long a locker may need to record a success over a healthy network. Earlier requests may have to time out first.
fn time_to_record(scenario: &Scenario) -> Duration {
    Duration::from_secs(12) + scenario.max_delay * 8
}

/// Whether every request arrives at most once, and well before the lease that it asks for would have expired.
fn are_all_requests_expected(scenario: &Scenario) -> bool {
    let lateness = if scenario.late_percent > 0 { scenario.max_lateness } else { Duration::ZERO };
    scenario.duplicated_percent == 0 && (scenario.max_delay + lateness) * 2 <= scenario.shortest_ttl()
}

/// What a body did under one lease.
#[derive(Clone, Copy)]
struct Run {
    succeeded_at: Option<Duration>,
    lost_its_lock: bool,
}

struct KeyChecker<'a> {
    world: &'a Arc<World>,
    job: Job,
    key: &'a str,
    healed_at: Duration,
}

impl KeyChecker<'_> {
    /// Compares the recorded outcome with what the last grant's body did.
    fn check_outcome(&self) {
        let World { history, oracle, .. } = &**self.world;
        let Some(last) = oracle.exclusive_lease(self.key) else { return };
        let has_succeeded = self.run_under(&last).is_some_and(|run| run.succeeded_at.is_some());
        let outcome = oracle.last_outcome(self.key);
        let describe = || format!("{} shows {outcome:?} after {last:?}", self.key);

        match (outcome, has_succeeded) {
            (Some(RunOutcome::Succeeded), true) => history.record_situation(Situation::RecordedSuccess),
            (Some(RunOutcome::Failed), false) => history.record_situation(Situation::RecordedFailure),
            (Some(RunOutcome::Succeeded), false) => {
                history.record_violation(Violation::InventedSuccess, describe);
            }
            (Some(RunOutcome::Failed), true) => history.record_violation(Violation::ErasedSuccess, describe),
            _ => {}
        }
    }

    /// Makes a call that neither waits nor fails. If it is skipped, the key's last grant must explain that.
    async fn call_again(&self, rng: &mut Rng) {
        let World { scenario, history, oracle, clock, .. } = &**self.world;
        let spec = CallSpec {
            keys: vec![self.key.to_owned()],
            wait: Wait::AtMost(Duration::ZERO),
            style: CallStyle::Run,
            steps: 0,
            panic_at_step: None,
            cancel: None,
            fails: false,
            outage_after_body: None,
            ..CallSpec::random(scenario, rng)
        };

        let machine = self.world.hosts().iter().position(|host| !host.crashed).expect("one machine survives");
        let outcome = run_checked_call(self.world, machine, &spec, rng.split()).await;
        let Some(Err(LockError::Busy { holder: None, used_window, .. })) = outcome else { return };

        let last = oracle.exclusive_lease(self.key).expect("a key that was never granted is not busy");
        if history.with_call(last.op, |call| call.counts_as_run()) == Some(true) {
            history.record_situation(match used_window {
                Some(_) => Situation::SkippedInUsedWindow,
                None => Situation::SkippedInMinHold,
            });
            return;
        }

        // With `rerun_failed`, a lease reopens its window by expiring. Otherwise only its own locker can.
        let cannot_reopen = !self.job.rerun_failed
            && (self.may_have_given_up(last.op)
                || last.end == Some(LeaseEnd::PausedAfterExpiry)
                || !are_all_requests_expected(scenario));
        let is_excused = used_window.is_some()
            && (cannot_reopen || last.end == Some(LeaseEnd::Forced) || clock.was_set_back());
        if !is_excused {
            history.record_violation(Violation::SkippedWithoutRun, || {
                format!("{} is blocked by the grant to {}, which does not count", self.key, last.op)
            });
        }
    }

    /// Checks each grant against the runs that followed it.
    fn check_runs(&self) {
        let leases = self.world.oracle.exclusive_leases(self.key);
        for (index, first) in leases.iter().enumerate() {
            let later = &leases[index + 1..];
            if let Some(situation) = self.situation(first, later.first()) {
                self.world.history.record_situation(situation);
            }
            if let Some(next) = later.first() {
                self.check_pause_between(first, next);
            }
            for second in later.iter().filter(|lease| self.run_under(lease).is_some()) {
                if let Some(violation) = self.violation(first, later[0].granted_at, second) {
                    self.world.history.record_violation(violation, || {
                        format!(
                            "{} ran for {} after {}: {first:?}, {second:?}",
                            self.key, second.op, first.op
                        )
                    });
                }
            }
        }
    }

    fn check_pause_between(&self, lease: &ExclusiveLease, next: &ExclusiveLease) {
        let history = &self.world.history;
        if lease.is_paused(next.granted_at) {
            history.record_violation(Violation::RunInPause, || format!("{}: {lease:?}, {next:?}", self.key));
        } else if lease.paused_until.is_some() && self.run_under(next).is_some() {
            history.record_situation(Situation::RunAfterPause);
        }
    }

    /// The promise that a run under `second` breaks, if any. The next grant after `first` was at `replaced_at`.
    fn violation(
        &self,
        first: &ExclusiveLease,
        replaced_at: Duration,
        second: &ExclusiveLease,
    ) -> Option<Violation> {
        let run = self.run_under(first)?;
        let (in_window, in_min_hold) = (is_in_window(first, second), self.is_in_min_hold(first, second));
        if !self.job.rerun_failed {
            if in_window {
                return Some(Violation::TwoRunsInWindow);
            }
            let has_min_hold = first.end == Some(LeaseEnd::Released) && !run.lost_its_lock;
            return (in_min_hold && has_min_hold).then_some(Violation::RunWithinMinHold);
        }
        let due_at = run.succeeded_at?.max(self.healed_at) + time_to_record(&self.world.scenario);
        let is_recorded = matches!(first.end, Some(LeaseEnd::Released | LeaseEnd::ReleasedAfterExpiry));
        if is_recorded && in_window {
            return Some(Violation::TwoRunsInWindow);
        }
        let is_overdue = first.end.is_none() && due_at <= replaced_at && !self.may_have_given_up(first.op);
        ((is_recorded || is_overdue) && (in_window || in_min_hold)).then_some(Violation::RepeatedSuccess)
    }

    /// The situation that `lease` and the key's `next` one have reached, if any.
    fn situation(&self, lease: &ExclusiveLease, next: Option<&ExclusiveLease>) -> Option<Situation> {
        match (self.run_under(lease), self.job.rerun_failed) {
            (None, false) => is_in_window(lease, next?).then_some(Situation::ReopenedWindow),
            (Some(Run { succeeded_at: None, .. }), true) => {
                let next = next.filter(|next| self.run_under(next).is_some())?;
                (is_in_window(lease, next) || self.is_in_min_hold(lease, next))
                    .then_some(Situation::RerunAfterFailure)
            }
            (Some(Run { succeeded_at: Some(at), .. }), true) => {
                let is_late = at < lease.expires_at && lease.end == Some(LeaseEnd::ReleasedAfterExpiry);
                is_late.then_some(Situation::SuccessRecordedAfterExpiry)
            }
            _ => None,
        }
    }

    /// `None` if no body started under `lease`.
    fn run_under(&self, lease: &ExclusiveLease) -> Option<Run> {
        let run = self.world.history.with_call(lease.op, |call| {
            let run = Run { succeeded_at: call.succeeded_at, lost_its_lock: call.lost };
            call.has_run_under(self.key, lease.token).then_some(run)
        });
        run.flatten()
    }

    /// Whether `second` was granted within a minimum hold that the store would enforce for `first`.
    fn is_in_min_hold(&self, first: &ExclusiveLease, second: &ExclusiveLease) -> bool {
        self.world.scenario.supports_min_hold
            && self.job.min_hold.is_some_and(|min_hold| second.granted_at < first.granted_at + min_hold)
    }

    /// Whether the process of `op` may have ended, or its clock may have jumped past the end of its retries.
    fn may_have_given_up(&self, op: u64) -> bool {
        let World { scenario, history, .. } = &**self.world;
        let (machine, was_disrupted) =
            history.with_call(op, |call| (call.machine, call.machine_disrupted)).unwrap_or_default();
        self.world.with_host(machine, |host| host.crashed)
            || (was_disrupted && (scenario.shutdowns || scenario.clock_jumps))
    }
}

/// Whether `second` was granted in the `once_per` window of `first`.
fn is_in_window(first: &ExclusiveLease, second: &ExclusiveLease) -> bool {
    first.window.is_some() && first.window == second.window
}
