//! After a crash, others must get the key when its lease is over: not before, and not much later.

use std::time::Duration;

use super::Report;
use super::grants::{Grant, Story};
use crate::rows::{Kind, Rule};
use crate::share::Share;

/// The longest pause between two attempts of a waiter.
const POLL: Duration = Duration::from_secs(1);
/// The delay that a loaded machine may add.
const SLACK: Duration = Duration::from_millis(500);

pub(super) fn check(timeline: &Story, report: &mut Report, ttl: Duration) {
    let is_dead = |grant: &Grant| grant.left.is_none() && timeline.killed.contains_key(&grant.pid);
    // A dead holder's lease lasts until it expires.
    let end = |grant: &Grant| if is_dead(grant) { grant.until } else { timeline.belief_ends(grant) };
    for (next, others, _) in
        timeline.beside_others(end).into_iter().filter(|(.., is_compatible)| !is_compatible)
    {
        let mut dead =
            others.into_iter().filter(|grant| is_dead(grant) && timeline.belief_ends(grant) < next.to);
        if let Some(dead) = dead.next_back() {
            report.add(Rule::EarlyTakeover, || {
                format!("{} ms: {} after {}", (dead.until - next.to) / 1_000_000, next.show(), dead.show())
            });
        }
    }
    for mut grants in timeline.of_keys().into_values() {
        grants.sort_by_key(|grant| grant.from);
        for dead in grants.iter().filter(|grant| grant.left.is_none() && grant.held) {
            let Some((killed, gone)) = timeline.killed.get(&dead.pid) else { continue };
            let was_exclusive = timeline.share(dead) == Share::Alone;
            let conflicts = |grant: &Grant| was_exclusive || timeline.share(grant) == Share::Alone;
            let next = grants.iter().find(|grant| grant.from > *gone && conflicts(grant));
            if let Some(next) = next.filter(|next| timeline.calls[&next.call].asked < dead.until) {
                report.takeovers.push(Duration::from_nanos(next.from - killed));
            }
            // If others share the key with the dead holder, it may be these others that keep the next one waiting.
            if !was_exclusive {
                continue;
            }
            let next = next.map(|next| next.from);
            if let Some(who) = somebody_waited_too_long(timeline, dead, *gone, next, ttl, report.row.kind) {
                report.add(Rule::LateTakeover, || format!("{who} after {}", dead.show()));
            }
        }
    }
}

/// Finds a call that requested only this key during the dead holder's lease, and was still waiting long after it
/// expired.
fn somebody_waited_too_long(
    timeline: &Story,
    dead: &Grant,
    gone: u64,
    next: Option<u64>,
    ttl: Duration,
    kind: Kind,
) -> Option<String> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let waiting = timeline.calls.values().find(|call| {
        // On ZooKeeper a later call times the lease itself, because the holder's session outlasts it by seconds.
        let since = if kind == Kind::ZooKeeper { gone.max(call.asked) } else { gone };
        let bound = since + nanos(ttl + POLL + SLACK);
        call.keys == [dead.key.as_str()]
            && next.is_none_or(|next| next > bound)
            && call.asked <= gone + nanos(ttl)
            && call.ended.is_some_and(|ended| ended > bound)
            && call.got.is_none_or(|got| got > bound)
            && !timeline.stood_still(call, ttl / 4)
    });
    waiting.map(super::grants::Call::show)
}
