//! The start and end of a call that meets no other call for its key.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use super::{Progress, Waiter};
use crate::lock::state::queue::fifo::WaiterEntry;
use crate::lock::state::queue::{KeyWaiters, QueueClass, State, WaitQueues};
use crate::time::Moment;

impl Waiter {
    /// Call this before each attempt. Returns `true` if it is the first, and no other call of this process wants the
    /// key, so that the attempt is due at once.
    pub(crate) fn arrive_if_alone(&mut self, queues: &WaitQueues, now: Moment) -> bool {
        if self.progress == Progress::Alone {
            self.progress = Progress::PassedAllStops;
        }
        let (key, class) = self.route.queue_at(0);
        // The other kinds of call are described by more than their entry in the main queue.
        let is_simple =
            self.route.queue_count() == 1 && class == QueueClass::default() && self.outer_keys.is_none();
        if self.arrival != 0 || !is_simple {
            return false;
        }

        let State { by_key, last_arrival, .. } = &mut *queues.0.lock();
        let Entry::Vacant(vacant) = by_key.entry(Arc::clone(key)) else { return false };
        *last_arrival += 1;
        self.arrival = *last_arrival;
        self.progress = Progress::Alone;

        let entry = WaiterEntry { is_woken: false, is_in_flight: true, ..self.new_entry() };
        vacant.insert(KeyWaiters { lone: Some((self.arrival, now, entry)), queues: Vec::new() });
        true
    }

    /// Ends the wait of a call that has its key, unless it is in a queue, where others must learn of the grant.
    pub(super) fn leave_if_still_alone(&mut self, state: &mut State) -> bool {
        if self.progress == Progress::Alone
            && let Entry::Occupied(waiters) = state.by_key.entry(Arc::clone(self.route.queue_at(0).0))
            && waiters.get().lone.as_ref().is_some_and(|(arrival, ..)| *arrival == self.arrival)
        {
            waiters.remove();
            state.waiter_count -= usize::from(self.is_counted);
            self.progress = Progress::Left;
        }
        self.progress == Progress::Left
    }
}
