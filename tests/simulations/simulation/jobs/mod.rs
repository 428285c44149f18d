//! Searches in which every call runs a job with `once_per`, `min_hold` or `rerun_failed`.

mod checks;
mod pauses;

use std::time::Duration;

pub(super) use self::checks::check_job;
pub(super) use self::pauses::{check_skipped_call, run_operator};
use super::history::{Situation, Violation};
use super::run::run;
use super::scenario::{InjectedBug, Job, Scenario};
use super::{SEEDS, check_seeds, seeds};
use crate::rng::Rng;

/// A window or minimum hold that outlasts a run. The store's clock starts at the beginning of such a window.
const LONG_PERIOD: Duration = Duration::from_secs(1_800);

const ONCE_PER: Job = Job {
    once_per: Some(LONG_PERIOD),
    min_hold: None,
    rerun_failed: false,
    records_outcome: false,
    outage_percent: 20,
};
const SCHEDULED: Job = Job { records_outcome: true, ..ONCE_PER };
const MIN_HOLD: Job = Job { once_per: None, min_hold: Some(LONG_PERIOD), ..ONCE_PER };
const ONCE_PER_WITH_RERUN: Job = Job { rerun_failed: true, ..ONCE_PER };
const MIN_HOLD_WITH_RERUN: Job = Job { rerun_failed: true, ..MIN_HOLD };
const ALL_OPTIONS: Job = Job { min_hold: Some(LONG_PERIOD), ..ONCE_PER_WITH_RERUN };

/// Makes every call of `scenario` run `job`, whose periods are shortened to about a lease for some seeds.
fn with_job(mut job: Job, seed: u64, scenario: &mut Scenario) {
    // The scenario has used the numbers of `seed` itself.
    let mut rng = Rng::new(!seed);
    let (shortest, longest) = (scenario.shortest_ttl(), scenario.longest_ttl());
    if rng.percent(40) {
        let mut short_period = |_: Duration| shortest / 2 + rng.duration_up_to(longest * 3 / 2);
        job.once_per = job.once_per.map(&mut short_period);
        job.min_hold = job.min_hold.map(&mut short_period);
    }
    if rng.percent(50) {
        // No locker can undo the grant to a request that it does not expect any more.
        (scenario.duplicated_percent, scenario.max_lateness) = (0, shortest / 4);
        scenario.limit_delay_if_fault_free();
    }
    // Otherwise the locker renews the lease throughout the minimum hold, and records a success only after it.
    scenario.supports_min_hold |= job.once_per.is_some() || job.min_hold > Some(shortest);
    scenario.cancelled_percent = rng.pick(&[15, 50]);
    scenario.job = Some(job);
}

/// Every run of `job` ends in an outage that outlasts its lease, and few other calls can take the key over.
fn with_outages(job: Job, scenario: &mut Scenario) {
    scenario.job = Some(Job { outage_percent: 100, ..job });
    (scenario.partitions, scenario.supports_min_hold) = (true, true);
    (scenario.tasks, scenario.rounds, scenario.cancelled_percent) = (1, 1, 0);
}

/// An operator pauses and resumes `job`. It has one key, so that most pauses meet a call.
fn with_pauses(job: Job, seed: u64, scenario: &mut Scenario) {
    with_job(Job { outage_percent: 50, ..job }, seed, scenario);
    scenario.job_pauses = true;
    scenario.keys = 1;
    scenario.tasks = scenario.tasks.min(2);
    scenario.rounds = 3;
}

/// The job of a seed: `jobs` take turns.
fn job_for(seed: u64, jobs: &[Job]) -> Job {
    jobs[usize::try_from(seed).unwrap() % jobs.len()]
}

/// Runs the seeds, and asserts that they reach each of `situations` more than once in a hundred.
#[track_caller]
fn search(share: u64, situations: &[Situation], adjust: impl Fn(u64, &mut Scenario)) {
    let reached = check_seeds(seeds(share), adjust).situations;
    for situation in situations {
        let count = reached.get(situation).copied().unwrap_or_default();
        assert!(count > seeds(share).end / 100, "{situation:?} is too rare: {reached:?}");
    }
}

#[test]
fn a_job_runs_once_per_window_or_minimum_hold_under_faults() {
    let jobs = [ONCE_PER, MIN_HOLD, ONCE_PER_WITH_RERUN, MIN_HOLD_WITH_RERUN, ALL_OPTIONS];
    let situations = [
        Situation::SkippedInUsedWindow,
        Situation::SkippedInMinHold,
        Situation::ReopenedWindow,
        Situation::RerunAfterFailure,
    ];
    search(SEEDS, &situations, |seed, scenario| with_job(job_for(seed, &jobs), seed, scenario));
}

#[test]
fn a_success_survives_an_outage_that_outlasts_its_lease() {
    let jobs = [ONCE_PER_WITH_RERUN, MIN_HOLD_WITH_RERUN, ALL_OPTIONS];
    search(SEEDS / 2, &[Situation::SuccessRecordedAfterExpiry], |seed, scenario| {
        with_outages(job_for(seed, &jobs), scenario);
    });
}

#[test]
fn a_pause_stops_a_job_and_keeps_its_outcome() {
    let jobs = [ONCE_PER, ONCE_PER_WITH_RERUN, ALL_OPTIONS];
    let situations = [
        Situation::PausedAfterSuccess,
        Situation::PausedAfterExpiry,
        Situation::PausedAfterOtherRun,
        Situation::PauseRejected,
        Situation::SkippedInPause,
        Situation::ForcedReleaseOfPause,
        Situation::Resumed,
        Situation::RunAfterPause,
    ];
    search(SEEDS / 2, &situations, |seed, scenario| with_pauses(job_for(seed, &jobs), seed, scenario));
}

#[test]
fn a_scheduled_job_records_its_outcome_under_faults() {
    let situations = [Situation::RecordedSuccess, Situation::RecordedFailure, Situation::PausedAfterSuccess];
    search(SEEDS / 2, &situations, |seed, scenario| match seed % 3 {
        0 => with_job(SCHEDULED, seed, scenario),
        1 => with_pauses(SCHEDULED, seed, scenario),
        _ => with_outages(SCHEDULED, scenario),
    });
}

#[test]
fn a_success_that_shows_as_failed_is_detected() {
    assert_detected(InjectedBug::IgnoresLateSuccess, Violation::ErasedSuccess, |seed, scenario| {
        with_job(SCHEDULED, seed, scenario);
    });
}

/// Asserts that some seed reports `bug` as `violation`.
#[track_caller]
fn assert_detected(bug: InjectedBug, violation: Violation, adjust: impl Fn(u64, &mut Scenario)) {
    let is_detected = (0..600).any(|seed| {
        let report = run(seed, false, |scenario| {
            adjust(seed, scenario);
            scenario.bug = Some(bug);
        });
        report.violations.iter().any(|(found, _)| *found == violation)
    });
    assert!(is_detected, "{bug:?} was not found as {violation:?}");
}

#[test]
fn a_second_run_in_a_window_is_detected() {
    for job in [ONCE_PER, ONCE_PER_WITH_RERUN] {
        assert_detected(InjectedBug::IgnoresWindows, Violation::TwoRunsInWindow, |seed, scenario| {
            with_job(job, seed, scenario);
        });
    }
}

#[test]
fn a_second_run_in_a_minimum_hold_is_detected() {
    assert_detected(InjectedBug::IgnoresMinHold, Violation::RunWithinMinHold, |seed, scenario| {
        with_job(MIN_HOLD, seed, scenario);
    });
}

#[test]
fn an_unused_window_that_stays_closed_is_detected() {
    for job in [ONCE_PER, ONCE_PER_WITH_RERUN] {
        assert_detected(InjectedBug::KeepsUnusedWindows, Violation::SkippedWithoutRun, |seed, scenario| {
            with_job(job, seed, scenario);
        });
    }
}

#[test]
fn a_late_success_without_its_minimum_hold_is_detected() {
    assert_detected(InjectedBug::IgnoresLateSuccess, Violation::RepeatedSuccess, |_, scenario| {
        with_outages(MIN_HOLD_WITH_RERUN, scenario);
    });
}

#[test]
fn a_success_that_is_given_up_with_its_lease_is_detected() {
    for job in [ONCE_PER_WITH_RERUN, MIN_HOLD_WITH_RERUN] {
        assert_detected(InjectedBug::LosesLateReleases, Violation::RepeatedSuccess, |_, scenario| {
            with_outages(job, scenario);
        });
    }
}

#[test]
fn a_flawed_pause_is_detected() {
    for (bug, violation) in [
        (InjectedBug::IgnoresPauses, Violation::RunInPause),
        (InjectedBug::PauseReopensWindow, Violation::ErasedSuccess),
        (InjectedBug::PauseClearsOwner, Violation::InventedSuccess),
        (InjectedBug::PauseClearsOwner, Violation::FalseDone),
    ] {
        assert_detected(bug, violation, |seed, scenario| with_pauses(ONCE_PER_WITH_RERUN, seed, scenario));
    }
}
