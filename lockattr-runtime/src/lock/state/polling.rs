//! When to read a key's waitlist. No I/O.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::time::Moment;

const MS: Duration = Duration::from_millis(1);
/// Leaves room for refreshing the place within two requests a second.
const SLOWEST: Duration = Duration::from_millis(550);
/// How long an available key is left to the first waiter, which may be polling at the slowest rate.
const GRACE: Duration = Duration::from_millis(700);
/// The average time between the polls of one locker, however many keys it waits for.
const SPACING: Duration = Duration::from_millis(2);
/// Checks for waiters on keys without known contention take one part in this many of a locker's time.
const PROBE_SHARE: u32 = 40;

/// How much longer a key that has been `idle` is left to the waiters ahead, which share one grace period. Staggered, so
/// that those behind a dead waiter keep their order.
pub(crate) fn grace(ahead: u32, idle: Duration) -> Duration {
    let step = MS * 40;
    (GRACE + step * ahead.saturating_sub(1).min(5)).saturating_sub(idle).max(step)
}

/// The shortest interval between polls, which reaches its maximum within a minute.
pub(crate) fn backoff(waited: Duration) -> Duration {
    (waited.saturating_sub(Duration::from_secs(3)) / 100).min(SLOWEST)
}

/// The time until the next poll, given the current holder's `age` and the time per turn so far.
pub(crate) fn interval(ahead: u32, age: Duration, per_turn: Duration) -> Duration {
    match ahead {
        0 => (age / 16).clamp(MS / 2, MS * 20),
        _ => (per_turn.clamp(MS * 3, MS * 60) * ahead / 2).min(MS * 200),
    }
}

/// Limits the waitlist requests of one locker.
#[derive(Default)]
pub(crate) struct Budget {
    next_poll: Moment,
    /// For short, medium and long holds, so that a tight loop on one key does not use up the probes of others.
    next_probe: [Moment; 3],
    /// A cache indexed by the key's hash.
    releases: Vec<Option<Release>>,
}

#[derive(Clone, Copy)]
struct Release {
    hash: u64,
    at: Moment,
    class: usize,
}

impl Budget {
    /// Returns when the poll may be sent. Short bursts are not delayed.
    pub(crate) fn reserve_poll(&mut self, now: Moment) -> Moment {
        self.next_poll = self.next_poll.max(now) + SPACING;
        now + now.until(self.next_poll).saturating_sub(SPACING * 32)
    }

    pub(crate) fn released(&mut self, key: &str, held_for: Duration, at: Moment) {
        let (hash, slot) = slot(key);
        let class = usize::from(held_for >= MS * 20) + usize::from(held_for >= MS * 500);
        self.releases.resize(256, None);
        self.releases[slot] = Some(Release { hash, at, class });
    }

    /// A process that keeps reacquiring a key may never find it held, so it has to check for waiters now and then. If a
    /// check is due, returns the class to pass to [`probed`](Self::probed).
    pub(crate) fn reserve_probe(&mut self, key: &str, now: Moment) -> Option<usize> {
        let (hash, slot) = slot(key);
        let last = (*self.releases.get(slot)?)?;
        let next = &mut self.next_probe[last.class];
        (last.hash == hash && now < last.at + GRACE && *next <= now).then(|| {
            *next = now + GRACE;
            last.class
        })
    }

    pub(crate) fn probed(&mut self, class: usize, sent: Moment, now: Moment) {
        self.next_probe[class] = sent + (now.since(sent) * PROBE_SHARE).clamp(MS * 10, GRACE);
    }
}

fn slot(key: &str) -> (u64, usize) {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
    (hash, usize::from(hash.to_le_bytes()[0]))
}
