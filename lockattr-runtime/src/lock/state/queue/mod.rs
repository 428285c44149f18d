//! A locker's wait queues: one per key, in arrival order across modes and key sets. Only the front of a queue contacts the
//! store, and any call that may have been granted the key unawares. So a thousand waiters cost as many requests as one.

mod fifo;
mod route;
#[cfg(test)]
mod tests;
mod waiter;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use self::fifo::Fifo;
pub(crate) use self::fifo::{HandoffRequirements, LastResponse, Obstacle, Window};
pub(crate) use self::waiter::{Attempt, Status, Waiter};
use crate::lease::Owner;
use crate::rt::sync::Mutex;

/// The keys of one request as the store keeps them, in byte order.
pub(crate) type KeySet = Arc<[Arc<str>]>;

/// Selects one of the rare side queues of a key. The default is its main queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lane {
    /// For callers that block an executor thread, which a task ahead of them might need.
    pub(crate) is_blocking: bool,
    /// The length and offset of a `once_per` window. Its callers queue here first, so that the one that awaits the next
    /// window holds up nobody else.
    pub(crate) window: Option<(Duration, Duration)>,
}

#[derive(Default)]
pub(crate) struct WaitQueues(Mutex<State>);

#[derive(Default)]
struct State {
    by_key: HashMap<Arc<str>, Vec<(Lane, Fifo)>>,
    waiting: usize,
    last_arrival: u64,
}

impl WaitQueues {
    /// `key` may have been released.
    pub(crate) fn wake(&self, key: &str) {
        self.0.lock().by_key.get_mut(key).into_iter().flatten().for_each(wake);
    }

    pub(crate) fn wake_all(&self) {
        let mut state = self.0.lock();
        let mut all: Vec<_> = state.by_key.values_mut().flatten().collect();
        // A hash map's order would make simulations unrepeatable.
        all.sort_by_key(|(_, fifo)| fifo.entries.keys().next().copied());
        all.into_iter().for_each(wake);
    }

    /// Leaves the lease of `owner` for the front of `key`'s queue, and returns whether that can take it over. One that
    /// awaits a response would be too late if the store is distant.
    pub(crate) fn hand_off(&self, key: &str, requirements: HandoffRequirements, owner: Owner) -> bool {
        let mut state = self.0.lock();
        let Some(fifo) = state.get(key, Lane::default()) else { return false };
        if !fifo.front_accepts(requirements) || fifo.front().is_some_and(|front| front.is_in_flight) {
            return false;
        }
        (fifo.handoff, fifo.is_held_locally) = (Some((owner, requirements)), false);
        fifo.wake_front();
        true
    }

    /// Records for how long a lease of `key` was passed from task to task before its release.
    pub(crate) fn record_relay(&self, key: &str, duration: Duration) {
        if let Some(fifo) = self.0.lock().get(key, Lane::default()) {
            fifo.last_relay = duration;
        }
    }

    /// How many tasks wait.
    pub(crate) fn waiting(&self) -> usize {
        self.0.lock().waiting
    }
}

fn wake((lane, fifo): &mut (Lane, Fifo)) {
    if lane.window.is_none() {
        (fifo.is_held_locally, fifo.response) = (false, LastResponse::None);
        fifo.wake_front();
    }
}

impl State {
    fn get(&mut self, key: &str, lane: Lane) -> Option<&mut Fifo> {
        self.by_key.get_mut(key)?.iter_mut().find(|(other, _)| *other == lane).map(|(_, fifo)| fifo)
    }

    fn get_or_insert(&mut self, key: &Arc<str>, lane: Lane) -> &mut Fifo {
        let lanes = self.by_key.entry(Arc::clone(key)).or_insert_with(|| Vec::with_capacity(1));
        let index = lanes.iter().position(|(other, _)| *other == lane).unwrap_or_else(|| {
            lanes.push((lane, Fifo::default()));
            lanes.len() - 1
        });
        &mut lanes[index].1
    }

    fn remove(&mut self, key: &str, lane: Lane) {
        let Some(lanes) = self.by_key.get_mut(key) else { return };
        lanes.retain(|(other, _)| *other != lane);
        if lanes.is_empty() {
            self.by_key.remove(key);
        }
    }
}
