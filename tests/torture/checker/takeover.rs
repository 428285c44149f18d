//! After a crash, others must get the key when its lease is over: not before, and not much later. With a
//! takeover directory, the lease is over when its process dies.

use std::time::Duration;

use super::Report;
use super::grants::{Call, Grant, Timeline};
use crate::mode::LockMode;
use crate::nemesis::Nemesis;
use crate::rows::{Row, Rule, StoreKind};

/// The longest pause between two attempts of a waiter.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay that a loaded machine may add.
const SCHEDULING_SLACK: Duration = Duration::from_millis(500);
/// How long a dead waiter may keep a free key unused, until the others evict it.
const EVICTION_TIME: Duration = Duration::from_millis(1200);
/// The same on etcd and ZooKeeper, whose waiters may sleep for 1.1 seconds before they start the grace period of 0.7.
/// "Fairness" in the manual states this bound.
const ON_DEMAND_EVICTION_TIME: Duration = Duration::from_secs(2);
/// How long a dead holder's key may stay held with a takeover directory. Its successor may be killed too, before it
/// has recorded its grant. A renewed lease has two thirds of its duration left, so an expiry takes far longer.
pub(super) const MAX_RECOVERY_TIME: Duration = Duration::from_secs(2);

pub(super) fn check(timeline: &Timeline, report: &mut Report, ttl: Duration) {
    if report.row.nemesis == Nemesis::KillTakeover {
        // A grant before the holder's death is an overlap, which is checked in every run.
        check_not_late(timeline, report, MAX_RECOVERY_TIME);
    } else {
        check_not_early(timeline, report);
        check_not_late(timeline, report, ttl);
    }
}

fn check_not_early(timeline: &Timeline, report: &mut Report) {
    let is_dead = |grant: &Grant| grant.left_at.is_none() && timeline.killed.contains_key(&grant.pid);
    // A dead holder's lease lasts until it expires.
    let end = |grant: &Grant| if is_dead(grant) { grant.valid_until } else { timeline.hold_end(grant) };
    for (next, others, _) in
        timeline.overlapping_grants(end).into_iter().filter(|(.., is_compatible)| !is_compatible)
    {
        let mut dead =
            others.into_iter().filter(|grant| is_dead(grant) && timeline.hold_end(grant) < next.checked_to);
        if let Some(dead) = dead.next_back() {
            report.add_violation(Rule::EarlyTakeover, || {
                format!(
                    "{} ms: {} after {}",
                    (dead.valid_until - next.checked_to) / 1_000_000,
                    next.describe(),
                    dead.describe()
                )
            });
        }
    }
}

/// `free_after` is how long a key may stay held after its holder's death.
fn check_not_late(timeline: &Timeline, report: &mut Report, free_after: Duration) {
    for mut grants in timeline.grants_by_key().into_values() {
        grants.sort_by_key(|grant| grant.checked_from);
        for dead in grants.iter().filter(|grant| grant.left_at.is_none() && grant.held) {
            let Some((killed, gone)) = timeline.killed.get(&dead.pid) else { continue };
            let was_exclusive = timeline.mode_of(dead) == LockMode::Alone;
            let conflicts = |grant: &Grant| was_exclusive || timeline.mode_of(grant) == LockMode::Alone;
            let next = grants.iter().find(|grant| grant.checked_from > *gone && conflicts(grant));
            if let Some(next) = next.filter(|next| timeline.calls[&next.call].requested_at < dead.valid_until)
            {
                report.takeovers.push(Duration::from_nanos(next.checked_from - killed));
            }
            // If others share the key with the dead holder, it may be these others that keep the next one waiting.
            if !was_exclusive {
                continue;
            }
            // A successor may be killed before it records its grant, which then shows only in the store.
            let listed = first_listed_successor(timeline, dead, *gone);
            let next = next.map(|next| next.checked_from).into_iter().chain(listed).min();
            if let Some(who) = find_late_waiter(timeline, dead, *gone, next, free_after, report.row) {
                report.add_violation(Rule::LateTakeover, || format!("{who} after {}", dead.describe()));
            }
        }
    }
}

/// The time by which the store had listed another process as a holder of the dead holder's key.
fn first_listed_successor(timeline: &Timeline, dead: &Grant, gone: u64) -> Option<u64> {
    let held = timeline
        .held_listings
        .iter()
        .filter(|((key, _), seen)| *key == dead.key && seen.last > gone && seen.pid != dead.pid)
        .map(|(_, seen)| seen.first);
    let shared = timeline
        .shared_listings
        .iter()
        .filter(|seen| seen.key == dead.key && seen.from > gone)
        .filter(|seen| seen.pids.iter().any(|pid| *pid != dead.pid))
        .map(|seen| seen.to);
    held.chain(shared).min()
}

/// Finds a call that requested only this key during the dead holder's lease, and was still waiting long after it
/// expired.
fn find_late_waiter(
    timeline: &Timeline,
    dead: &Grant,
    gone: u64,
    next: Option<u64>,
    free_after: Duration,
    row: Row,
) -> Option<String> {
    // `MAX_RECOVERY_TIME` already allows for a second kill.
    let killed =
        if row.nemesis == Nemesis::KillTakeover { Vec::new() } else { killed_waiters(timeline, &dead.key) };
    let evicts_twice = has_leaver_between(timeline, &dead.key, &killed, gone + nanos(free_after));
    let waiting = timeline.calls.values().find(|call| {
        // On ZooKeeper a later call times the lease itself, because the holder's session outlasts it by seconds.
        let since = if row.kind == StoreKind::ZooKeeper { gone.max(call.requested_at) } else { gone };
        let bound = takeover_bound(since + nanos(free_after), &killed, evicts_twice, row.kind);
        call.keys == [dead.key.as_str()]
            && next.is_none_or(|next| next > bound)
            && call.requested_at <= gone + nanos(free_after)
            && call.ended_at.is_some_and(|ended| ended > bound)
            && call.acquired_at.is_none_or(|got| got > bound)
            && !timeline.stalled_during(call, free_after / 4)
    });
    waiting.map(Call::describe)
}

/// A call whose process was killed while it waited.
struct KilledWaiter {
    requested_at: u64,
    gone: u64,
}

fn killed_waiters(timeline: &Timeline, key: &str) -> Vec<KilledWaiter> {
    timeline
        .calls
        .values()
        .filter(|call| call.acquired_at.is_none() && call.ended_at.is_none())
        .filter(|call| call.keys.iter().any(|wanted| wanted == key))
        .filter_map(|call| {
            let (_, gone) = *timeline.killed.get(&call.pid)?;
            Some(KilledWaiter { requested_at: call.requested_at, gone })
        })
        .collect()
}

/// Whether a call between two killed waiters was still waiting at `free_at`, and may have left without `key`, by giving
/// up or for another of its keys. It evicts only those ahead of it, so a second eviction starts once it has left.
fn has_leaver_between(timeline: &Timeline, key: &str, killed: &[KilledWaiter], free_at: u64) -> bool {
    let arrivals = || killed.iter().filter(|it| it.gone <= usual_bound(free_at)).map(|it| it.requested_at);
    timeline.calls.values().any(|call| {
        call.keys.iter().any(|wanted| wanted == key)
            && (call.keys.len() > 1 || call.acquired_at.is_none())
            && call.ended_at.is_some_and(|ended| ended > free_at)
            && arrivals().any(|at| at < call.requested_at)
            && arrivals().any(|at| at > call.requested_at)
    })
}

fn usual_bound(free_at: u64) -> u64 {
    free_at + nanos(MAX_POLL_INTERVAL + SCHEDULING_SLACK)
}

/// By when a key that is free at `free_at` must be taken over. Waiters that were killed before the usual bound extend
/// it by their eviction, which cannot start while the key is held. Kills during that time extend nothing: waiters are
/// killed so often that no takeover would ever be late.
fn takeover_bound(free_at: u64, killed: &[KilledWaiter], evicts_twice: bool, kind: StoreKind) -> u64 {
    let usual = usual_bound(free_at);
    let is_on_demand = matches!(kind, StoreKind::Etcd | StoreKind::ZooKeeper);
    let eviction = nanos(if is_on_demand { ON_DEMAND_EVICTION_TIME } else { EVICTION_TIME });
    killed
        .iter()
        .filter(|waiter| waiter.gone <= usual)
        .map(|waiter| free_at.max(waiter.gone) + eviction)
        // By the second eviction, every waiter has seen the key free and polls often.
        .chain(evicts_twice.then(|| free_at + eviction + nanos(EVICTION_TIME)))
        .fold(usual, u64::max)
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}
