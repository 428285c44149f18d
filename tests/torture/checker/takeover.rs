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

pub(super) fn check(story: &Story, report: &mut Report, ttl: Duration) {
    let is_dead = |grant: &Grant| grant.left.is_none() && story.killed.contains_key(&grant.pid);
    // A dead holder's lease goes on.
    let end = |grant: &Grant| if is_dead(grant) { grant.until } else { story.belief_ends(grant) };
    for (next, others, _) in story.beside_others(end).into_iter().filter(|(.., has_room)| !has_room) {
        let mut dead =
            others.into_iter().filter(|grant| is_dead(grant) && story.belief_ends(grant) < next.to);
        if let Some(dead) = dead.next_back() {
            report.add(Rule::EarlyTakeover, || {
                format!("{} ms: {} after {}", (dead.until - next.to) / 1_000_000, next.show(), dead.show())
            });
        }
    }
    for mut grants in story.of_keys().into_values() {
        grants.sort_by_key(|grant| grant.from);
        for dead in grants.iter().filter(|grant| grant.left.is_none() && grant.held) {
            let Some((killed, gone)) = story.killed.get(&dead.pid) else { continue };
            let was_exclusive = story.share(dead) == Share::Alone;
            let conflicts = |grant: &Grant| was_exclusive || story.share(grant) == Share::Alone;
            let next = grants.iter().find(|grant| grant.from > *gone && conflicts(grant));
            if let Some(next) = next.filter(|next| story.calls[&next.call].asked < dead.until) {
                report.takeovers.push(Duration::from_nanos(next.from - killed));
            }
            // If others share the key with the dead holder, it may be these others that keep the next one waiting.
            if !was_exclusive {
                continue;
            }
            let next = next.map(|next| next.from);
            if let Some(who) = somebody_waited_too_long(story, dead, *gone, next, ttl, report.row.kind) {
                report.add(Rule::LateTakeover, || format!("{who} after {}", dead.show()));
            }
        }
    }
}

/// A call that asked for this key alone while the dead holder's lease ran, and still had no lock long after it.
fn somebody_waited_too_long(
    story: &Story,
    dead: &Grant,
    gone: u64,
    next: Option<u64>,
    ttl: Duration,
    kind: Kind,
) -> Option<String> {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let waiting = story.calls.values().find(|call| {
        // On ZooKeeper a later call times the lease itself, because the holder's session outlasts it by seconds.
        let since = if kind == Kind::ZooKeeper { gone.max(call.asked) } else { gone };
        let bound = since + nanos(ttl + POLL + SLACK);
        call.keys == [dead.key.as_str()]
            && next.is_none_or(|next| next > bound)
            && call.asked <= gone + nanos(ttl)
            && call.ended.is_some_and(|ended| ended > bound)
            && call.got.is_none_or(|got| got > bound)
            && !story.stood_still(call, ttl / 4)
    });
    waiting.map(super::grants::Call::show)
}
