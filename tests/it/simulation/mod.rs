//! Runs the real core in a simulated world of machines, clocks, a network and a store. Time is paused, and one seed
//! decides every random choice.
//!
//! `LOCKATTR_SIM_SEED=7` runs one seed and shows its trace; `LOCKATTR_SIM_SEEDS=100000` runs that many.

mod actor;
pub(crate) mod chance;
mod clock;
mod fairness;
mod ledger;
mod nemesis;
mod one_by_one;
mod op;
mod overload;
mod progress;
mod run;
mod scene;
mod shares;
mod weather;
mod wire;
mod wish;
mod witness;

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use run::run;
use weather::{Flaw, ONE_BY_ONE_DELAY, Sharing, Weather};
use witness::Fault;

/// The denominator of each test's share of the seeds.
const SEEDS: u64 = 2_000;
/// Enough for a quick check. `ci/full.sh` runs hundreds of times as many.
const DEFAULT_SEEDS: u64 = 200;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}, which is not a number")))
}

/// The seeds for a test that runs `share` out of every [`SEEDS`] of the configured number.
fn seeds(share: u64) -> Range<u64> {
    0..share * number("LOCKATTR_SIM_SEEDS").unwrap_or(DEFAULT_SEEDS) / SEEDS
}

#[derive(Default)]
struct Totals {
    entered: u64,
    passed_on: u64,
    together: u64,
}

/// Runs every seed, then fails with all violations found. If `LOCKATTR_SIM_SEED` is set, shows that seed's trace
/// instead.
#[track_caller]
fn search(seeds: Range<u64>, adjust: impl Fn(u64, &mut Weather)) -> Totals {
    if let Some(seed) = number("LOCKATTR_SIM_SEED") {
        let report = run(seed, true, |scenario| adjust(seed, scenario));
        panic!("seed {seed}\n{}\n{} locks taken\n{:#?}", report.trace, report.entered, report.faults);
    }
    let (mut totals, mut failed) = (Totals::default(), Vec::new());
    for seed in seeds {
        let report = run(seed, false, |scenario| adjust(seed, scenario));
        totals.entered += report.entered;
        totals.passed_on += report.passed_on;
        totals.together += report.together;
        failed.extend(report.faults.into_iter().map(|(violation, text)| (seed, violation, text)));
    }
    let count = failed.len();
    failed.dedup_by_key(|(seed, violation, _)| (*seed, *violation));
    failed.truncate(20);
    assert!(count == 0, "{count} promises broken: {failed:#?}\nset LOCKATTR_SIM_SEED to trace one");
    totals
}

#[test]
fn the_promises_hold_in_any_weather() {
    assert!(search(seeds(SEEDS), |_, _| ()).entered > seeds(SEEDS).end);
}

/// A failed attempt is rolled back by a separate request, which may arrive late, when a later attempt holds the keys.
#[test]
fn several_keys_one_by_one_survive_requests_that_come_late() {
    search(seeds(300), |_, scenario| {
        scenario.atomic_many = false;
        scenario.keys = 2;
        scenario.machines = 2;
        scenario.tasks = 3;
        scenario.rounds = 3;
        (scenario.lost, scenario.late) = (15, 25);
        scenario.delay = scenario.small_delay();
    });
}

/// A request whose caller has given up may arrive after the same caller and others have held the key again.
#[test]
fn requests_that_come_late_keep_no_free_key_taken() {
    search(seeds(300), |_, scenario| {
        scenario.brief = true;
        (scenario.keys, scenario.machines, scenario.tasks, scenario.rounds) = (1, 3, 2, 4);
        scenario.ttls = const { &[Duration::from_secs(60)] };
        (scenario.late, scenario.repeated) = (25, 0);
        scenario.belated = Duration::from_secs(20);
        scenario.delay = Duration::from_millis(1);
        (scenario.jumps, scenario.back_steps) = (false, false);
    });
}

/// Leases are handed off between local tasks, while requests and responses are lost or late.
#[test]
fn short_sections_of_one_process_share_leases_in_any_weather() {
    let adjust = |_: u64, scenario: &mut Weather| {
        scenario.brief = true;
        scenario.keys = 1;
        scenario.machines = 1 + scenario.machines % 2;
        scenario.tasks = 6;
        scenario.rounds = 4;
    };
    let Totals { entered: acquired, passed_on: handoffs, .. } = search(seeds(600), adjust);
    assert!(handoffs > acquired / 10, "{handoffs} of {acquired}");
}

/// Readers compete with writers, and holders of permits with requests for the whole key.
#[test]
fn keys_are_shared_in_any_weather() {
    let adjust = |seed: u64, scenario: &mut Weather| {
        let permits = u32::try_from(seed % 3).unwrap_or_default();
        scenario.sharing = if permits == 0 { Sharing::Readers } else { Sharing::Permits(permits) };
        scenario.keys = 1 + scenario.keys % 2;
        scenario.machines = scenario.machines.max(2);
        scenario.tasks += 2;
        scenario.delay = scenario.delay.min(ONE_BY_ONE_DELAY);
    };
    let Totals { together: shared_grants, .. } = search(seeds(900), adjust);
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
fn broken_by(flaw: Option<Flaw>, seeds: Range<u64>) -> (BTreeSet<Fault>, u64) {
    let change = |scenario: &mut Weather| {
        scenario.flaw = flaw;
        scenario.machines = scenario.machines.max(2);
        scenario.tasks = scenario.tasks.max(2);
        scenario.keys = 1;
        scenario.forced = true;
        // Process pauses would excuse the effects of these flaws.
        scenario.pauses = !matches!(flaw, Some(Flaw::Lies | Flaw::ForgetsKeep));
    };
    let reports: Vec<_> = seeds.map(|seed| run(seed, false, change)).collect();
    let stale = reports.iter().map(|report| report.stale).sum();
    (reports.into_iter().flat_map(|report| report.faults).map(|(violation, _)| violation).collect(), stale)
}

/// Asserts that the checks report `flaw` as all of `violations`. A checker that cannot fail proves nothing.
#[track_caller]
fn sees(flaw: Flaw, violations: &[Fault]) {
    let mut found = BTreeSet::new();
    for seed in 0..600 {
        found.extend(broken_by(Some(flaw), seed..seed + 1).0);
        if violations.iter().all(|violation| found.contains(violation)) {
            return;
        }
    }
    panic!("{flaw:?} was not found as {violations:?}, only as {found:?}");
}

#[test]
fn a_store_that_forgets_is_seen() {
    sees(Flaw::Forgets, &[Fault::TwoGrants, Fault::TwoBelievers, Fault::StaleWrite]);
}

#[test]
fn a_store_whose_clock_jumps_forward_is_seen() {
    sees(Flaw::ClockJumpsForth, &[Fault::TwoBelievers, Fault::BeliefWithoutLease, Fault::StaleWrite]);
}

#[test]
fn a_store_that_gives_a_live_lease_away_is_seen() {
    sees(Flaw::StealsLive, &[Fault::TwoGrants, Fault::TwoBelievers]);
}

#[test]
fn a_store_that_ends_live_shares_is_seen() {
    for sharing in [Sharing::Readers, Sharing::Permits(2)] {
        let reports = (0..60).map(|seed| {
            run(seed, false, |scenario| {
                (scenario.flaw, scenario.sharing) = (Some(Flaw::StealsLive), sharing);
                (scenario.keys, scenario.machines, scenario.tasks) = (1, 2, 3);
            })
        });
        let found: BTreeSet<_> =
            reports.flat_map(|report| report.faults).map(|(violation, _)| violation).collect();
        assert!(found.contains(&Fault::TwoBelievers), "{sharing:?}: {found:?}");
    }
}

#[test]
fn a_release_that_frees_another_is_seen() {
    sees(Flaw::FreesForeign, &[Fault::TwoGrants, Fault::TwoBelievers]);
}

#[test]
fn a_renewal_that_does_not_look_at_the_owner_is_seen() {
    sees(Flaw::RenewsForeign, &[Fault::BeliefWithoutLease, Fault::TwoBelievers]);
}

#[test]
fn a_store_that_does_not_recognise_an_owner_is_seen() {
    sees(Flaw::ForgetsOwner, &[Fault::TokenOrder, Fault::Orphan]);
}

#[test]
fn a_store_that_lies_is_seen() {
    sees(Flaw::Lies, &[Fault::FalseBusy, Fault::FalseLoss, Fault::IdleKey]);
}

#[test]
fn a_minimum_hold_that_is_not_kept_is_seen() {
    sees(Flaw::ForgetsKeep, &[Fault::MinHold]);
}

#[test]
fn tokens_that_start_again_are_seen() {
    sees(Flaw::CountsFromOne, &[Fault::TokenOrder]);
}

#[test]
fn clocks_of_machines_that_run_too_slow_are_seen() {
    sees(Flaw::SlowMachines, &[Fault::BeliefWithoutLease, Fault::TwoBelievers]);
}

#[test]
fn a_register_that_does_not_check_tokens_takes_stale_writes() {
    let (found, stale) = broken_by(None, 0..60);
    assert!(found.is_empty(), "{found:?}");
    assert!(stale > 20, "{stale}");
}
