//! Runs the real core in a simulated world of machines, clocks, a network and a store. Time is paused, and one seed
//! decides everything that happens by chance.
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

/// The total of which each test runs its share.
const SEEDS: u64 = 2_000;
/// Enough for a quick check. `ci/full.sh` runs hundreds of times as many.
const DEFAULT_SEEDS: u64 = 200;

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}, which is not a number")))
}

/// `plain` out of every [`SEEDS`] seeds that were asked for.
fn seeds(plain: u64) -> Range<u64> {
    0..plain * number("LOCKATTR_SIM_SEEDS").unwrap_or(DEFAULT_SEEDS) / SEEDS
}

#[derive(Default)]
struct Totals {
    entered: u64,
    passed_on: u64,
    together: u64,
}

/// Runs every seed, then fails with the faults of all. If `LOCKATTR_SIM_SEED` is set, shows the trace of that one instead.
#[track_caller]
fn search(seeds: Range<u64>, adjust: impl Fn(u64, &mut Weather)) -> Totals {
    if let Some(seed) = number("LOCKATTR_SIM_SEED") {
        let report = run(seed, true, |weather| adjust(seed, weather));
        panic!("seed {seed}\n{}\n{} locks taken\n{:#?}", report.trace, report.entered, report.faults);
    }
    let (mut totals, mut failed) = (Totals::default(), Vec::new());
    for seed in seeds {
        let report = run(seed, false, |weather| adjust(seed, weather));
        totals.entered += report.entered;
        totals.passed_on += report.passed_on;
        totals.together += report.together;
        failed.extend(report.faults.into_iter().map(|(fault, text)| (seed, fault, text)));
    }
    let count = failed.len();
    failed.dedup_by_key(|(seed, fault, _)| (*seed, *fault));
    failed.truncate(20);
    assert!(count == 0, "{count} promises broken: {failed:#?}\nset LOCKATTR_SIM_SEED to trace one");
    totals
}

#[test]
fn the_promises_hold_in_any_weather() {
    assert!(search(seeds(SEEDS), |_, _| ()).entered > seeds(SEEDS).end);
}

/// An attempt is undone by a request of its own. That may arrive late, when a later attempt holds the keys.
#[test]
fn several_keys_one_by_one_survive_requests_that_come_late() {
    search(seeds(300), |_, weather| {
        weather.atomic_many = false;
        weather.keys = 2;
        weather.machines = 2;
        weather.tasks = 3;
        weather.rounds = 3;
        (weather.lost, weather.late) = (15, 25);
        weather.delay = weather.small_delay();
    });
}

/// A request whose caller has given up may arrive when the same caller and others have had the key since.
#[test]
fn requests_that_come_late_keep_no_free_key_taken() {
    search(seeds(300), |_, weather| {
        weather.brief = true;
        (weather.keys, weather.machines, weather.tasks, weather.rounds) = (1, 3, 2, 4);
        weather.ttls = const { &[Duration::from_secs(60)] };
        (weather.late, weather.repeated) = (25, 0);
        weather.belated = Duration::from_secs(20);
        weather.delay = Duration::from_millis(1);
        (weather.jumps, weather.back_steps) = (false, false);
    });
}

/// Leases pass from section to section, while requests and answers are lost or late.
#[test]
fn short_sections_of_one_process_share_leases_in_any_weather() {
    let adjust = |_: u64, weather: &mut Weather| {
        weather.brief = true;
        weather.keys = 1;
        weather.machines = 1 + weather.machines % 2;
        weather.tasks = 6;
        weather.rounds = 4;
    };
    let Totals { entered, passed_on, .. } = search(seeds(600), adjust);
    assert!(passed_on > entered / 10, "{passed_on} of {entered}");
}

/// Readers compete with writers, and holders of permits with requests for the whole key.
#[test]
fn keys_are_shared_in_any_weather() {
    let adjust = |seed: u64, weather: &mut Weather| {
        let permits = u32::try_from(seed % 3).unwrap_or_default();
        weather.sharing = if permits == 0 { Sharing::Readers } else { Sharing::Permits(permits) };
        weather.keys = 1 + weather.keys % 2;
        weather.machines = weather.machines.max(2);
        weather.tasks += 2;
        weather.delay = weather.delay.min(ONE_BY_ONE_DELAY);
    };
    let Totals { together, .. } = search(seeds(900), adjust);
    assert!(together > seeds(900).end, "{together}");
}

#[test]
fn a_seed_gives_the_same_run_each_time() {
    for seed in 0..40 {
        let (one, other) = (run(seed, true, |_| ()), run(seed, true, |_| ()));
        assert_eq!(one.trace, other.trace, "seed {seed}");
    }
}

/// The promises that one flaw breaks over some seeds, and the number of stale writes.
fn broken_by(flaw: Option<Flaw>, seeds: Range<u64>) -> (BTreeSet<Fault>, u64) {
    let change = |weather: &mut Weather| {
        weather.flaw = flaw;
        weather.machines = weather.machines.max(2);
        weather.tasks = weather.tasks.max(2);
        weather.keys = 1;
        weather.forced = true;
        // The effects of these flaws must show in weather that cannot explain them.
        weather.pauses = !matches!(flaw, Some(Flaw::Lies | Flaw::ForgetsKeep));
    };
    let reports: Vec<_> = seeds.map(|seed| run(seed, false, change)).collect();
    let stale = reports.iter().map(|report| report.stale).sum();
    (reports.into_iter().flat_map(|report| report.faults).map(|(fault, _)| fault).collect(), stale)
}

/// A checker that cannot fail proves nothing, so it must find each flaw, and name its effects.
#[track_caller]
fn sees(flaw: Flaw, faults: &[Fault]) {
    let mut broken = BTreeSet::new();
    for seed in 0..600 {
        broken.extend(broken_by(Some(flaw), seed..seed + 1).0);
        if faults.iter().all(|fault| broken.contains(fault)) {
            return;
        }
    }
    panic!("{flaw:?} was not found as {faults:?}, only as {broken:?}");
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
            run(seed, false, |weather| {
                (weather.flaw, weather.sharing) = (Some(Flaw::StealsLive), sharing);
                (weather.keys, weather.machines, weather.tasks) = (1, 2, 3);
            })
        });
        let broken: BTreeSet<_> = reports.flat_map(|report| report.faults).map(|(fault, _)| fault).collect();
        assert!(broken.contains(&Fault::TwoBelievers), "{sharing:?}: {broken:?}");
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
    let (broken, stale) = broken_by(None, 0..60);
    assert!(broken.is_empty(), "{broken:?}");
    assert!(stale > 20, "{stale}");
}
