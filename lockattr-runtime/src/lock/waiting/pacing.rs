//! When to read a waitlist. No I/O.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use crate::store::contract::waitlist::{EVICTION_DELAY, KeyState, MAX_POLL_INTERVAL, Standing};
use crate::time::Moment;

pub(super) const MS: Duration = Duration::from_millis(1);
/// A locker's waitlist polls are at least this far apart on average, however many keys it waits for.
const MIN_POLL_SPACING: Duration = Duration::from_millis(2);
/// For this long after a key was seen to be contended, a call reads the key's waitlist before it attempts to acquire
/// it.
const REMEMBER_CONTENTION_FOR: Duration = Duration::from_millis(1_500);
/// A locker spends at most 1/N of its time on probes, which are reads of the waitlist of a key that is not known to be
/// contended.
const PROBE_SPACING_IN_ROUND_TRIPS: u32 = 40;
const KEY_HISTORY_CAPACITY: usize = 256;

/// The minimum interval between the polls of a caller that has waited for `waited`. It is zero for three seconds, and
/// then grows to its maximum within a minute.
pub(super) fn min_poll_interval_after_waiting(waited: Duration) -> Duration {
    (waited.saturating_sub(Duration::from_secs(3)) / 100).min(MAX_POLL_INTERVAL)
}

/// The delay after `count` rejected attempts in a row. Its maximum is shorter than a writer's reservation against new
/// readers, so that the writer retries before the reservation ends.
pub(super) fn rejection_backoff(count: u32, waited: Duration) -> Duration {
    (MS * 5 * (1 << count.min(7))).max(min_poll_interval_after_waiting(waited) * 4)
}

/// The time until the next poll, given a `status` that is `elapsed` old.
pub(super) fn poll_interval(status: &Standing, elapsed: Duration) -> Duration {
    let per_turn = status.grant_interval.clamp(MS * 3, MS * 60);
    match (status.waiters_ahead, &status.key_state) {
        (0, KeyState::Taken { age, .. }) => ((*age + elapsed) / 16).clamp(MS / 2, MS * 20),
        (0, KeyState::Available { .. }) => (elapsed / 16).clamp(MS / 2, MS * 20),
        (ahead, _) => (per_turn * ahead / 2).min(MS * (200 + 10 * ahead)).min(MAX_POLL_INTERVAL),
    }
}

/// Limits the waitlist requests of one locker.
#[derive(Default)]
pub(super) struct Pacing {
    next_poll: Moment,
    /// The earliest time for the next probe (a check for waiters), separately for keys that were held for a short,
    /// medium or long time. A tight loop on one key thus cannot use up the probes of other keys.
    next_probe: [Moment; 3],
    /// What is known about recently used keys, in a fixed-size cache indexed by the key's hash.
    keys: Vec<KeyHistory>,
}

#[derive(Clone, Copy, Default)]
struct KeyHistory {
    hash: u64,
    contended_until: Moment,
    /// When this locker last released the key, and whether that hold was short (0), medium (1) or long (2).
    last_release: Option<(Moment, usize)>,
}

impl Pacing {
    /// Counts one poll against the locker's rate limit, and returns the delay before it: `interval`, or longer if the
    /// locker is polling for many keys. Short bursts are not delayed, and the added delay is bounded.
    pub(super) fn book_poll_and_get_delay(&mut self, interval: Duration, now: Moment) -> Duration {
        self.next_poll = (self.next_poll.max(now) + MIN_POLL_SPACING).min(now + MAX_POLL_INTERVAL);
        interval.max(now.until(self.next_poll).saturating_sub(MIN_POLL_SPACING * 32))
    }

    pub(super) fn update_contention(
        &mut self,
        key: &str,
        is_contended: bool,
        is_first_read: bool,
        now: Moment,
    ) {
        // Only a caller's first read may clear the contention. Every waiter finds the key available in the end, which
        // says nothing about what the next call will find.
        if is_contended || is_first_read {
            self.entry(key).contended_until = if is_contended { now + REMEMBER_CONTENTION_FOR } else { now };
        }
    }

    pub(super) fn was_recently_contended(&self, key: &str, now: Moment) -> bool {
        self.get(key).is_some_and(|history| now < history.contended_until)
    }

    pub(super) fn record_release(&mut self, key: &str, held_for: Duration, at: Moment) {
        let class = usize::from(held_for >= MS * 20) + usize::from(held_for >= MS * 500);
        // Keys share cache entries. Do not evict a contended key's entry to record the release of another key.
        if self.keys.get(hash_and_cache_index(key).1).is_none_or(|other| other.contended_until <= at)
            || self.get(key).is_some()
        {
            self.entry(key).last_release = Some((at, class));
        }
    }

    /// Decides whether to probe, that is, to read the waitlist of a key that this locker released recently. A process
    /// that keeps reacquiring a key may never find it held, and would otherwise not notice its waiters.
    ///
    /// If a probe is due, reserves it and returns the hold class to pass to
    /// [`schedule_next_probe`](Self::schedule_next_probe).
    pub(super) fn try_reserve_probe(&mut self, key: &str, now: Moment) -> Option<usize> {
        let (released, class) = self.get(key)?.last_release?;
        let next = &mut self.next_probe[class];
        (now < released + EVICTION_DELAY && *next <= now).then(|| {
            *next = now + EVICTION_DELAY;
            class
        })
    }

    /// Schedules the next probe of `class` after a multiple of the round trip of the probe that was sent at `sent`.
    pub(super) fn schedule_next_probe(&mut self, class: usize, sent: Moment, now: Moment) {
        self.next_probe[class] =
            sent + (now.since(sent) * PROBE_SPACING_IN_ROUND_TRIPS).clamp(MS * 10, EVICTION_DELAY);
    }

    fn get(&self, key: &str) -> Option<&KeyHistory> {
        let (hash, slot) = hash_and_cache_index(key);
        self.keys.get(slot).filter(|history| history.hash == hash)
    }

    fn entry(&mut self, key: &str) -> &mut KeyHistory {
        let (hash, slot) = hash_and_cache_index(key);
        self.keys.resize(KEY_HISTORY_CAPACITY, KeyHistory::default());
        let history = &mut self.keys[slot];
        if history.hash != hash {
            *history = KeyHistory { hash, ..KeyHistory::default() };
        }
        history
    }
}

fn hash_and_cache_index(key: &str) -> (u64, usize) {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
    (hash, usize::from(hash.to_le_bytes()[0]))
}
