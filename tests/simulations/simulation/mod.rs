//! Runs the real core in a simulated world of machines, clocks, a network and a store. Time is paused, and one seed
//! decides every random choice.
//!
//! `LOCKATTR_SIM_SEED=7` runs one seed and shows its trace; `LOCKATTR_SIM_SEEDS=100000` runs that many.

mod actor;
mod call_spec;
mod call_state;
mod cells;
mod clock;
mod fairness;
mod forgetting;
mod history;
mod jobs;
mod nemesis;
mod network;
mod one_by_one;
mod oracle;
mod overload;
mod progress;
mod run;
mod scenario;
mod settling;
mod shared_leases;
mod timeouts;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use history::{Situation, Violation};
use run::run;
use scenario::{InjectedBug, MAX_ONE_BY_ONE_DELAY, Scenario, Sharing};

/// The denominator of each test's share of the seeds.
const SEEDS: u64 = 2_000;
/// Enough for a quick check. `ci/full.sh simulation` runs many more.
const DEFAULT_SEEDS: u64 = 200;

fn env_number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}, which is not a number")))
}

/// The seeds for a test that runs `share` out of every [`SEEDS`] of the configured number, and at least one.
fn seeds(share: u64) -> Range<u64> {
    0..(share * env_number("LOCKATTR_SIM_SEEDS").unwrap_or(DEFAULT_SEEDS) / SEEDS).max(1)
}

#[derive(Default)]
struct Totals {
    acquired: u64,
    handoffs: u64,
    shared_grants: u64,
    situations: BTreeMap<Situation, u64>,
}

/// Runs every seed, then fails with all violations found. If `LOCKATTR_SIM_SEED` is set, shows that seed's trace
/// instead.
#[track_caller]
fn check_seeds(seeds: impl IntoIterator<Item = u64>, adjust: impl Fn(u64, &mut Scenario)) -> Totals {
    if let Some(seed) = env_number("LOCKATTR_SIM_SEED") {
        let report = run(seed, true, |scenario| adjust(seed, scenario));
        panic!("seed {seed}\n{}\n{} locks taken\n{:#?}", report.trace, report.acquired, report.violations);
    }
    let (mut totals, mut failed) = (Totals::default(), Vec::new());
    for seed in seeds {
        let report = run(seed, false, |scenario| adjust(seed, scenario));
        totals.acquired += report.acquired;
        totals.handoffs += report.handoffs;
        totals.shared_grants += report.shared_grants;
        for situation in report.situations {
            *totals.situations.entry(situation).or_default() += 1;
        }
        failed.extend(report.violations.into_iter().map(|(violation, text)| (seed, violation, text)));
    }
    let count = failed.len();
    failed.dedup_by_key(|(seed, violation, _)| (*seed, *violation));
    failed.truncate(20);
    assert!(count == 0, "{count} promises broken: {failed:#?}\nset LOCKATTR_SIM_SEED to trace one");
    totals
}

#[test]
fn the_guarantees_hold_in_random_scenarios() {
    // A long reservation of a key that was never busy, a queue entry from before the store's clock went back, and a
    // reentered body that is cut off at the end of the run.
    let rare = [44_948, 83_778, 233];
    assert!(check_seeds(seeds(SEEDS).chain(rare), |_, _| ()).acquired > seeds(SEEDS).end);
}

/// A failed attempt is rolled back by a separate request, which may arrive late, when a later attempt holds the keys.
#[test]
fn acquiring_keys_one_by_one_tolerates_late_requests() {
    check_seeds(seeds(300), |_, scenario| {
        scenario.atomic_many = false;
        scenario.keys = 2;
        scenario.machines = 2;
        scenario.tasks = 3;
        scenario.rounds = 3;
        (scenario.lost_percent, scenario.late_percent) = (15, 25);
        scenario.max_delay = scenario.small_delay();
    });
}

/// A request whose caller has given up may arrive after the same caller and others have held the key again.
#[test]
fn late_requests_leave_no_orphaned_lease() {
    check_seeds(seeds(300), |_, scenario| {
        scenario.short_sections = true;
        (scenario.keys, scenario.machines, scenario.tasks, scenario.rounds) = (1, 3, 2, 4);
        scenario.ttls = const { &[Duration::from_secs(60)] };
        (scenario.late_percent, scenario.duplicated_percent) = (25, 0);
        scenario.max_lateness = Duration::from_secs(20);
        scenario.max_delay = Duration::from_millis(1);
        (scenario.clock_jumps, scenario.store_clock_steps_back) = (false, false);
    });
}

/// Leases are handed off between local tasks, while requests and responses are lost or late.
#[test]
fn short_critical_sections_hand_off_leases_safely_under_faults() {
    let adjust = |_: u64, scenario: &mut Scenario| {
        scenario.short_sections = true;
        scenario.keys = 1;
        scenario.machines = 1 + scenario.machines % 2;
        scenario.tasks = 6;
        scenario.rounds = 4;
    };
    let Totals { acquired, handoffs, .. } = check_seeds(seeds(600), adjust);
    assert!(handoffs > acquired / 10, "{handoffs} of {acquired}");
}

#[test]
fn dropped_calls_finish_or_leave_their_leases_to_expire() {
    let adjust = |seed: u64, scenario: &mut Scenario| {
        scenario.has_on_cancel = true;
        scenario.cancelled_percent = 50;
        scenario.sharing = match seed % 4 {
            0 => Sharing::Readers,
            1 => Sharing::Permits(2),
            _ => Sharing::Exclusive,
        };
    };
    let situations = check_seeds(seeds(1_000), adjust).situations;
    for situation in [Situation::FinishedAfterCancel, Situation::LeftToExpire] {
        assert!(situations.contains_key(&situation), "{situation:?}");
    }
}

/// A call that finds no other for its key has no wait queue. Here others arrive during its first attempt.
#[test]
fn a_lone_call_that_is_joined_by_others_keeps_the_guarantees() {
    let adjust = |seed: u64, scenario: &mut Scenario| {
        scenario.short_sections = seed.is_multiple_of(2);
        scenario.sharing = match seed % 5 {
            0 => Sharing::Readers,
            1 => Sharing::Permits(2),
            _ => Sharing::Exclusive,
        };
        // Tasks pause for up to a quarter of this, so they often start in the same millisecond.
        scenario.ttls = const { &[Duration::from_millis(100)] };
        (scenario.keys, scenario.tasks, scenario.max_delay) = (2, 6, Duration::from_millis(1));
    };
    let reached = check_seeds(seeds(300), adjust).situations;
    assert!(reached.get(&Situation::JoinedLoneCall) > Some(&(seeds(300).end / 20)), "{reached:?}");
}

/// Readers compete with writers, and holders of permits with requests for the whole key.
#[test]
fn readers_and_permit_holders_share_keys_safely_under_faults() {
    let adjust = |seed: u64, scenario: &mut Scenario| {
        let permits = u32::try_from(seed % 3).unwrap_or_default();
        scenario.sharing = if permits == 0 { Sharing::Readers } else { Sharing::Permits(permits) };
        scenario.keys = 1 + scenario.keys % 2;
        scenario.machines = scenario.machines.max(2);
        scenario.tasks += 2;
        scenario.max_delay = scenario.max_delay.min(MAX_ONE_BY_ONE_DELAY);
    };
    // A writer of two keys that has hardly waited keeps readers off the one that is free.
    let rare = [2_274, 5_454, 15_846, 35_850];
    let Totals { shared_grants, .. } = check_seeds(seeds(900).chain(rare), adjust);
    assert!(shared_grants > seeds(900).end, "{shared_grants}");
}

#[test]
fn a_seed_gives_the_same_run_each_time() {
    for seed in 0..40 {
        let (one, other) = (run(seed, true, |_| ()), run(seed, true, |_| ()));
        assert_eq!(one.trace, other.trace, "seed {seed}");
    }
}

/// The violations that one flaw causes over some seeds, and the number of stale writes.
fn violations_caused_by(flaw: Option<InjectedBug>, seeds: Range<u64>) -> (BTreeSet<Violation>, u64) {
    let change = |scenario: &mut Scenario| {
        scenario.bug = flaw;
        scenario.machines = scenario.machines.max(2);
        scenario.tasks = scenario.tasks.max(2);
        scenario.keys = 1;
        scenario.forced_releases = true;
        // Process pauses would excuse the effects of these flaws.
        scenario.pauses = !matches!(flaw, Some(InjectedBug::FalseResponses | InjectedBug::IgnoresMinHold));
    };
    let reports: Vec<_> = seeds.map(|seed| run(seed, false, change)).collect();
    let stale = reports.iter().map(|report| report.stale_writes).sum();
    (
        reports.into_iter().flat_map(|report| report.violations).map(|(violation, _)| violation).collect(),
        stale,
    )
}

/// Asserts that the checks report `flaw` as all of `violations`. A checker that cannot fail proves nothing.
#[track_caller]
fn assert_detected(flaw: InjectedBug, violations: &[Violation]) {
    let mut found = BTreeSet::new();
    for seed in 0..600 {
        found.extend(violations_caused_by(Some(flaw), seed..seed + 1).0);
        if violations.iter().all(|violation| found.contains(violation)) {
            return;
        }
    }
    panic!("{flaw:?} was not found as {violations:?}, only as {found:?}");
}

#[test]
fn a_store_that_loses_its_records_is_detected() {
    assert_detected(
        InjectedBug::LosesRecords,
        &[Violation::TwoGrants, Violation::TwoHolders, Violation::StaleWrite],
    );
}

#[test]
fn a_store_whose_clock_jumps_forward_is_detected() {
    assert_detected(
        InjectedBug::ClockJumpsForward,
        &[Violation::TwoHolders, Violation::HeldWithoutLease, Violation::StaleWrite],
    );
}

#[test]
fn a_store_that_grants_a_held_key_is_detected() {
    assert_detected(InjectedBug::GrantsHeldKey, &[Violation::TwoGrants, Violation::TwoHolders]);
}

#[test]
fn a_store_that_evicts_readers_or_permit_holders_is_detected() {
    for sharing in [Sharing::Readers, Sharing::Permits(2)] {
        let reports = (0..60).map(|seed| {
            run(seed, false, |scenario| {
                (scenario.bug, scenario.sharing) = (Some(InjectedBug::GrantsHeldKey), sharing);
                (scenario.keys, scenario.machines, scenario.tasks) = (1, 2, 3);
            })
        });
        let found: BTreeSet<_> =
            reports.flat_map(|report| report.violations).map(|(violation, _)| violation).collect();
        assert!(found.contains(&Violation::TwoHolders), "{sharing:?}: {found:?}");
    }
}

#[test]
fn a_release_that_ignores_the_owner_is_detected() {
    assert_detected(InjectedBug::ReleaseIgnoresOwner, &[Violation::TwoGrants, Violation::TwoHolders]);
}

#[test]
fn a_renewal_that_ignores_the_owner_is_detected() {
    assert_detected(InjectedBug::RenewIgnoresOwner, &[Violation::HeldWithoutLease, Violation::TwoHolders]);
}

#[test]
fn a_store_that_does_not_recognise_an_owner_is_detected() {
    assert_detected(InjectedBug::AcquireIgnoresOwner, &[Violation::TokenOrder, Violation::OrphanedLease]);
}

#[test]
fn false_busy_and_lost_responses_are_detected() {
    assert_detected(
        InjectedBug::FalseResponses,
        &[Violation::FalseBusy, Violation::FalseLoss, Violation::IdleKey],
    );
}

#[test]
fn an_ignored_minimum_hold_is_detected() {
    assert_detected(InjectedBug::IgnoresMinHold, &[Violation::MinHold]);
}

#[test]
fn fencing_tokens_that_restart_are_detected() {
    assert_detected(InjectedBug::TokensRestart, &[Violation::TokenOrder]);
}

#[test]
fn client_clocks_that_run_too_slow_are_detected() {
    assert_detected(InjectedBug::SlowClientClocks, &[Violation::HeldWithoutLease, Violation::TwoHolders]);
}

#[test]
fn a_register_that_does_not_check_tokens_accepts_stale_writes() {
    let (found, stale) = violations_caused_by(None, 0..60);
    assert!(found.is_empty(), "{found:?}");
    assert!(stale > 20, "{stale}");
}
