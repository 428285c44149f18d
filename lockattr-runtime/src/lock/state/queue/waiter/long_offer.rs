//! Rations a key's long offers. Each that is missed delays the other processes, and a stream may have many calls that
//! are rarely polled.

use std::time::Duration;

use super::Waiter;
use crate::lock::state::queue::WaitQueues;
use crate::time::Moment;

/// How long the key has no long offer after one that has led to no grant.
const PAUSE: Duration = Duration::from_secs(60);

impl Waiter {
    /// Returns whether this call may have a long offer.
    pub(crate) fn take_long_offer(&self, queues: &WaitQueues, now: Moment) -> bool {
        let mut state = queues.0.lock();
        let Some(fifo) = self.queue_at_position(&mut state, self.current_stop) else { return true };
        let is_available = fifo.next_long_offer_at <= now;
        if is_available {
            fifo.next_long_offer_at = now + PAUSE;
        }
        is_available
    }

    /// Lets the next call have a long offer, since this one has not missed its own.
    pub(crate) fn return_long_offer(&self, queues: &WaitQueues) {
        if let Some(fifo) = self.queue_at_position(&mut queues.0.lock(), self.current_stop) {
            fifo.next_long_offer_at = Moment::default();
        }
    }
}
