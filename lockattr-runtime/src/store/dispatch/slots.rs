//! The slots for one kind of operation, and the order in which waiting operations get them.
//!
//! That is normally their arrival order. But under overload it would serve callers that have a timeout just before they
//! give up, so that almost none completes. While callers give up in or after the queue, the newest operation therefore goes first.
//!
//! Invariant: an operation that has waited twice as long as the last cancelled one is never overtaken.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::adaptation::{Adaptation, Demand, Sample};
use crate::rt::sync::Mutex;

pub(super) struct SlotQueue(Mutex<State>);

#[derive(Default)]
struct State {
    limit: usize,
    taken: usize,
    /// `None` if the limit is fixed.
    adaptation: Option<Adaptation>,
    last_id: u64,
    waiters: BTreeMap<u64, Waiter>,
    last_cancellation: Option<Cancellation>,
}

struct Waiter {
    queued_at: Instant,
    on_granted: oneshot::Sender<()>,
}

#[derive(Clone, Copy)]
struct Cancellation {
    queued_at: Instant,
    cancelled_at: Instant,
}

impl SlotQueue {
    pub(super) fn new(slots: usize) -> Self {
        Self(Mutex::new(State { limit: slots, ..State::default() }))
    }

    pub(super) fn adaptive(max_slots: usize) -> Self {
        let adaptation = Adaptation::up_to(max_slots);
        Self(Mutex::new(State {
            limit: adaptation.min_limit(),
            adaptation: Some(adaptation),
            ..State::default()
        }))
    }

    pub(super) fn taken(&self) -> usize {
        self.0.lock().taken
    }

    /// `None` if the limit is fixed.
    pub(super) fn acceptable_latency(&self, demand: Demand) -> Option<Duration> {
        self.0.lock().adaptation.as_ref().map(|adaptation| adaptation.acceptable_latency(demand))
    }

    pub(super) fn adapt(&self, sample: Sample) {
        let mut guard = self.0.lock();
        let state = &mut *guard;
        if let Some(adaptation) = &mut state.adaptation {
            state.limit = adaptation.next_limit(state.limit, sample, !state.waiters.is_empty());
        }
        Self::grant_free_slots(guard);
    }

    fn grant_free_slots(mut state: MutexGuard<'_, State>) {
        while state.taken < state.limit
            && let Some(next) = state.pop_next_waiter()
        {
            state.taken += 1;
            // If the waiter has just given up, its own `Slot` passes the slot on.
            next.on_granted.send(()).ok();
        }
    }

    /// Takes a free slot. If there is none, queues for one, and also returns a channel that reports its grant.
    pub(super) fn take_or_enqueue(self: &Arc<Self>) -> (Slot, Option<oneshot::Receiver<()>>) {
        let mut state = self.0.lock();
        state.last_id += 1;
        let id = state.last_id;
        let granted = if state.taken < state.limit {
            state.taken += 1;
            None
        } else {
            let (on_granted, granted) = oneshot::channel();
            state.waiters.insert(id, Waiter { queued_at: Instant::now(), on_granted });
            Some(granted)
        };
        let queued_at = granted.is_some().then(Instant::now);
        (Slot { queue: Arc::clone(self), id, queued_at }, granted)
    }
}

impl State {
    fn pop_next_waiter(&mut self) -> Option<Waiter> {
        let oldest = self.waiters.first_key_value()?.1.queued_at;
        let is_newest_first =
            self.last_cancellation.is_some_and(|Cancellation { queued_at, cancelled_at }| {
                let caller_timeout = cancelled_at.duration_since(queued_at);
                cancelled_at.elapsed() < caller_timeout && oldest.elapsed() < caller_timeout * 2
            });
        let next = if is_newest_first { self.waiters.pop_last() } else { self.waiters.pop_first() };
        next.map(|(_, waiter)| waiter)
    }
}

/// A slot, or a position in the queue until the slot is granted. Dropping it gives up either.
pub(super) struct Slot {
    queue: Arc<SlotQueue>,
    id: u64,
    queued_at: Option<Instant>,
}

impl Slot {
    /// Records that the operation's caller has given up, if the operation had to queue.
    pub(super) fn record_cancellation(&self) {
        if let Some(queued_at) = self.queued_at {
            self.queue.0.lock().last_cancellation =
                Some(Cancellation { queued_at, cancelled_at: Instant::now() });
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.queue.0.lock();
        if state.waiters.remove(&self.id).is_none() {
            state.taken -= 1;
            SlotQueue::grant_free_slots(state);
        }
    }
}
