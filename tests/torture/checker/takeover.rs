//! After a crash, others must get the key when its lease is over: not before, and not much later. With a
//! takeover directory, the lease is over when its process dies.

use std::time::Duration;

use super::Report;
use super::grants::{Grant, Timeline};
use crate::mode::LockMode;
use crate::nemesis::Nemesis;
use crate::rows::{Rule, StoreKind};

/// The longest pause between two attempts of a waiter.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The delay that a loaded machine may add.
const SCHEDULING_SLACK: Duration = Duration::from_millis(500);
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
            let next = next.map(|next| next.checked_from);
            if let Some(who) = find_late_waiter(timeline, dead, *gone, next, free_after, report.row.kind) {
                report.add_violation(Rule::LateTakeover, || format!("{who} after {}", dead.describe()));
            }
        }
    }
}

/// Finds a call that requested only this key during the dead holder's lease, and was still waiting long after it
/// expired.
fn find_late_waiter(
    timeline: &Timeline,
    dead: &Grant,
    gone: u64,
    next: Option<u64>,
    free_after: Duration,
    kind: StoreKind,
) -> Option<String> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let waiting = timeline.calls.values().find(|call| {
        // On ZooKeeper a later call times the lease itself, because the holder's session outlasts it by seconds.
        let since = if kind == StoreKind::ZooKeeper { gone.max(call.requested_at) } else { gone };
        let bound = since + nanos(free_after + MAX_POLL_INTERVAL + SCHEDULING_SLACK);
        call.keys == [dead.key.as_str()]
            && next.is_none_or(|next| next > bound)
            && call.requested_at <= gone + nanos(free_after)
            && call.ended_at.is_some_and(|ended| ended > bound)
            && call.acquired_at.is_none_or(|got| got > bound)
            && !timeline.stalled_during(call, free_after / 4)
    });
    waiting.map(super::grants::Call::describe)
}
