//! Lines of waiters. Tasks of one process that wait for the same keys stand in one line, in order of arrival,
//! and only its head asks the store. A thousand waiters cost as many requests as one.
//!
//! Invariant: the head is the first waiter that is polled, as far as we know. Only the head is woken: when it becomes the
//! head, when a key may be free, and when the task before has left its lease there.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;

use crate::error::StoreError;
use crate::lease::{Holder, Owner};
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// How many lines hear that a key may be free. The others ask about once a second.
const MOST_WOKEN: usize = 8;
/// The head of a line asks the store more often than this. One that does not is not being polled.
pub(crate) const QUIET: Duration = Duration::from_secs(10);

/// The keys of one request as the store keeps them, in byte order.
pub(crate) type KeySet = Arc<[Arc<str>]>;

/// The kinds of requests that wait in lines of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// For one holder.
    Alone,
    /// A store lets no more holders in once it is asked for the keys alone, and must hear of that at once. So those
    /// that share the keys must not keep such a request back.
    Shared,
    /// For one grant in each window. They may wait for hours, and a window ends by itself.
    OncePerWindow,
    /// For requests that block an executor thread, which a task ahead of them might need.
    Blocking,
}

/// What the lease of another task must be like for a waiter to take it over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Wish {
    pub(crate) ttl: Duration,
    pub(crate) lock_delay: Duration,
}

#[derive(Default)]
pub(crate) struct Waiters(Mutex<Lines>);

#[derive(Default)]
struct Lines {
    of_key: HashMap<Arc<str>, Vec<Arc<Line>>>,
    waiting: usize,
    /// The number of the last waiter.
    last: u64,
}

/// The waiters for the same keys.
pub(crate) struct Line {
    keys: KeySet,
    kind: Kind,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    waiters: BTreeMap<u64, Waiter>,
    /// The number of the waiter that asks for all. `None` if none is polled.
    head: Option<u64>,
    seen: Seen,
    /// The index of the key that the head waits for; `None` while that is not known.
    blocked_by: Option<usize>,
    /// A task that was in this line holds the keys, and has not given them back as far as we know.
    held_here: bool,
    /// How long the last lease was held that tasks of this line passed on.
    lasted: Duration,
    /// A waiter, usually the head, waits for an answer of the store.
    asks: bool,
    /// When the head last asked the store, or became the head.
    asked: Moment,
    /// The owner of the lease that the last holder has left for the head, and what it is like.
    left: Option<(Owner, Wish)>,
}

struct Waiter {
    wake: Arc<Notify>,
    /// The leases that it can take over, if any.
    takes: Option<Wish>,
    /// It was the head and did not ask the store, so it is probably not polled.
    is_quiet: bool,
}

/// Why a key is not free.
#[derive(Clone, Debug, Default)]
pub(crate) struct Obstacle {
    pub(crate) holder: Option<Arc<Holder>>,
    /// Only the window of `once_per` keeps the key. Boxed, so that the futures of requests stay small.
    pub(crate) window: Option<Arc<Window>>,
}

#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) next: Moment,
    pub(crate) last_holder: Option<Arc<Holder>>,
}

/// What the store last told the head. Those behind it do not ask, and use this for their errors.
#[derive(Clone, Debug, Default)]
pub(crate) enum Seen {
    #[default]
    Nothing,
    Taken(Obstacle),
    Failed(Arc<StoreError>),
}

impl Waiters {
    /// Joins the line of this `kind` for `keys`. Returns it with the waiter's number, and what wakes the waiter. If
    /// `limit` tasks wait already, `Err` says how many.
    pub(crate) fn join(
        &self,
        keys: &KeySet,
        kind: Kind,
        takes: Option<Wish>,
        limit: usize,
        now: Moment,
    ) -> Result<(Arc<Line>, u64, Arc<Notify>), usize> {
        let mut lines = self.lines();
        if lines.waiting >= limit {
            return Err(lines.waiting);
        }
        lines.waiting += 1;
        lines.last += 1;
        // Blocking requests may be of any mode, so each has its own line.
        let line = lines.find(keys, kind).filter(|_| kind != Kind::Blocking);
        let line = line.unwrap_or_else(|| lines.add(keys, kind));
        let (number, wake) = (lines.last, Arc::new(Notify::new()));
        let mut state = line.state();
        state.waiters.insert(number, Waiter { wake: Arc::clone(&wake), takes, is_quiet: false });
        if state.head.is_none() {
            state.choose_head(now);
        }
        drop(state);
        Ok((line, number, wake))
    }

    /// A waiter leaves. Returns the owner of a lease that was left for the line, if the new head cannot take it over.
    pub(crate) fn leave(&self, line: &Arc<Line>, number: u64, now: Moment) -> Option<Owner> {
        let mut lines = self.lines();
        lines.waiting -= 1;
        let mut state = line.state();
        state.waiters.remove(&number);
        if state.head == Some(number) {
            state.choose_head(now);
        }
        let takes = state.head_takes();
        let left = state.left.take_if(|(_, wish)| takes != Some(*wish)).map(|(owner, _)| owner);
        if !state.waiters.is_empty() {
            return left;
        }
        for key in line.keys.iter() {
            if let Some(of_key) = lines.of_key.get_mut(key) {
                of_key.retain(|other| !Arc::ptr_eq(other, line));
                if of_key.is_empty() {
                    lines.of_key.remove(key);
                }
            }
        }
        left
    }

    /// Wakes the heads of the lines that wait for `key`, since it may be free: of those that are there for longest. If
    /// thousands wait for sets of keys with this one among them, each of them would ask the store, and one would get it.
    ///
    /// One that waits for another of its keys is not woken. At each attempt it takes `key` and gives it back, so it
    /// would wake itself for ever.
    pub(crate) fn hint(&self, key: &str) {
        let mut woken = 0;
        for line in self.lines().of_key.get(key).into_iter().flatten() {
            let mut state = line.state();
            let waits_for_another = state.blocked_by.is_some_and(|index| *line.keys[index] != *key);
            state.held_here &= waits_for_another;
            if line.kind != Kind::OncePerWindow && !waits_for_another {
                // The holder that we know of may have given the key back.
                state.seen = Seen::Nothing;
                // Those that share the key may all have it.
                if line.kind == Kind::Shared || woken < MOST_WOKEN {
                    woken += usize::from(line.kind == Kind::Alone);
                    state.wake_head();
                }
            }
        }
    }

    /// Wakes the head of every line.
    pub(crate) fn hint_all(&self) {
        let lines = self.lines();
        let mut all: Vec<_> = lines.of_key.values().flatten().collect();
        // In order of arrival.
        all.sort_by_key(|line| line.state().waiters.first_key_value().map(|(number, _)| *number));
        for line in all {
            let mut state = line.state();
            state.held_here = false;
            state.wake_head();
        }
    }

    /// Leaves the lease of `owner`, which has only `key`, for the next waiter for that key. Returns false if it cannot
    /// take it over now. One that waits for an answer would come too late for that if the store is far away.
    pub(crate) fn pass(&self, key: &Arc<str>, wish: Wish, owner: Owner) -> bool {
        let Some(line) = self.lines().find(std::slice::from_ref(key), Kind::Alone) else { return false };
        let mut state = line.state();
        if state.asks || state.head_takes() != Some(wish) {
            return false;
        }
        (state.left, state.held_here) = (Some((owner, wish)), false);
        state.wake_head();
        true
    }

    /// Notes for how long tasks of a line have shared a lease of `key` that goes back to the store.
    pub(crate) fn note_lasted(&self, key: &Arc<str>, lasted: Duration) {
        if let Some(line) = self.lines().find(std::slice::from_ref(key), Kind::Alone) {
            line.state().lasted = lasted;
        }
    }

    /// How many tasks wait.
    pub(crate) fn waiting(&self) -> usize {
        self.lines().waiting
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.0.lock()
    }
}

impl Lines {
    fn find(&self, keys: &[Arc<str>], kind: Kind) -> Option<Arc<Line>> {
        let mut lines = self.of_key.get(&keys[0])?.iter();
        lines.find(|line| line.kind == kind && *line.keys == *keys).cloned()
    }

    fn add(&mut self, keys: &KeySet, kind: Kind) -> Arc<Line> {
        let line = Arc::new(Line { keys: Arc::clone(keys), kind, state: Mutex::default() });
        for key in keys.iter() {
            self.of_key.entry(Arc::clone(key)).or_default().push(Arc::clone(&line));
        }
        line
    }
}

impl Line {
    /// The waiter with this number is about to ask the store at `now`.
    pub(crate) fn asks(&self, number: u64, now: Moment) {
        let mut state = self.state();
        state.asks = true;
        if let Some(waiter) = state.waiters.get_mut(&number) {
            waiter.is_quiet = false;
        }
        // One behind the head asks only at the end of its wait.
        if state.head.is_none_or(|head| number <= head) {
            (state.head, state.asked) = (Some(number), now);
        }
    }

    /// Whether the head has not asked for so long that the waiter with this number is the head now.
    pub(crate) fn has_to_ask(&self, number: u64, now: Moment) -> bool {
        let mut state = self.state();
        // The head does not ask before the next window.
        let since = state.window().map_or(state.asked, |window| window.next.max(state.asked));
        let is_quiet = now.since(since) >= QUIET;
        if is_quiet {
            let head = state.head.replace(number);
            if let Some(waiter) = head.and_then(|head| state.waiters.get_mut(&head)) {
                waiter.is_quiet = true;
            }
            state.asked = now;
        }
        is_quiet
    }

    /// Whether the window that the keys are used up for ends after `deadline`, as far as the store has said.
    pub(crate) fn is_spent_until_after(&self, deadline: Moment) -> bool {
        self.state().window().is_some_and(|window| deadline < window.next)
    }

    /// Tells the waiters behind the head what the store said, and which of the keys was not free.
    pub(crate) fn tell(&self, seen: Seen, blocked_by: Option<usize>) {
        let mut state = self.state();
        (state.seen, state.blocked_by, state.asks) = (seen, blocked_by, false);
    }

    /// Tells the waiters that a task of this line holds the keys now, as `holder`. They need not ask until it gives
    /// them back.
    pub(crate) fn tell_held(&self, holder: Arc<Holder>) {
        let taken = Seen::Taken(Obstacle { holder: Some(holder), window: None });
        let mut state = self.state();
        (state.seen, state.blocked_by, state.held_here) = (taken, None, true);
    }

    /// Whether a task that was in this line holds the keys, as far as we know.
    pub(crate) fn is_held_here(&self) -> bool {
        self.state().held_here
    }

    /// What the store last told the head, and about which of the keys. A window that is over by `now` says nothing.
    pub(crate) fn seen(&self, now: Moment) -> (Seen, usize) {
        let state = self.state();
        let is_over = state.window().is_some_and(|window| window.next <= now);
        let seen = if is_over { Seen::Nothing } else { state.seen.clone() };
        (seen, state.blocked_by.unwrap_or_default())
    }

    /// How many tasks wait besides the head, and for how long the line shared its last lease.
    pub(crate) fn behind(&self) -> (usize, Duration) {
        let state = self.state();
        (state.waiters.len().saturating_sub(1), state.lasted)
    }

    /// Whether the last holder has left its lease for the head.
    pub(crate) fn has_handoff(&self) -> bool {
        self.state().left.is_some()
    }

    /// The owner of the lease that was left for the waiter with this number.
    pub(crate) fn take_left(&self, number: u64) -> Option<Owner> {
        let mut state = self.state();
        if state.head != Some(number) {
            return None;
        }
        let takes = state.head_takes();
        state.left.take_if(|(_, wish)| takes == Some(*wish)).map(|(owner, _)| owner)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    /// The leases that the head can take over.
    fn head_takes(&self) -> Option<Wish> {
        self.waiters.get(&self.head?).and_then(|head| head.takes)
    }

    /// The window that the keys are used up for, as far as the store has said.
    fn window(&self) -> Option<&Window> {
        match &self.seen {
            Seen::Taken(obstacle) => obstacle.window.as_deref(),
            _ => None,
        }
    }

    fn choose_head(&mut self, now: Moment) {
        let next = self.waiters.iter().find(|(_, waiter)| !waiter.is_quiet);
        self.head = next.map(|(number, _)| *number);
        (self.blocked_by, self.asks, self.asked) = (None, false, now);
        self.wake_head();
    }

    fn wake_head(&self) {
        if let Some(head) = self.head.and_then(|head| self.waiters.get(&head)) {
            head.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
