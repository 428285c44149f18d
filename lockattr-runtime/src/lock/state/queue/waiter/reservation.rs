//! How a call for several keys keeps its position at some while it waits for another.
//!
//! While it waits at one stop, the call *reserves* the earlier stops by staying in their queues. The holder of the busy
//! key may need one of those keys, so a reservation ends when that holder's body requests the reserved key, or else
//! after a timeout. The busy key then moves to the start of the route. Over time, the route therefore matches the order
//! in which the application nests its locks.

use std::time::Duration;

use super::{INITIAL_RESERVATION_TIMEOUT, Waiter};
use crate::lock::state::queue::{LastResponse, State};
use crate::time::Moment;

impl Waiter {
    /// Keeps the call in the queues of its earlier keys, or leaves them if its reservation has expired or blocks the
    /// holder of the key that it waits for. Returns when the reservation expires, or `NEVER` if there is none.
    pub(super) fn update_reservation_and_get_expiry(&mut self, state: &mut State, now: Moment) -> Moment {
        let mut since = now;
        let mut waited_for_holders = Duration::ZERO;
        let mut is_cycle = false;
        for stop in 0..self.current_stop {
            let (reserved, class) = self.route.queue_at(stop);
            let (awaited, _) = self.route.queue_at(self.current_stop);
            is_cycle |= state
                .main_and_window_queues(reserved, class)
                .any(|fifo| fifo.has_waiter_that_holds_key(awaited));

            let Some(fifo) = self.queue_at_position(state, stop) else { continue };
            if fifo.is_front(self.arrival) {
                fifo.front_polled_at = now;
                let reserved_since = *fifo.reserved_since.get_or_insert(now);
                since = since.min(reserved_since);
                waited_for_holders =
                    waited_for_holders.max(reserved_since.since(fifo.busy_since.unwrap_or(now)));
            }
        }

        if is_cycle {
            self.excludes_sharers_until = now;
        }

        if self.route.window_queue_count() > 0 || self.first_stop == self.current_stop {
            return Moment::NEVER;
        }
        let until = since + self.reservation_timeout();
        if now < until && !is_cycle {
            return until;
        }

        // Count the expiry only if the awaited key is really held. If it is free, another call is merely reserving it,
        // and counting that would let such calls prolong each other's reservations.
        let is_held = self
            .queue_at_position(state, self.current_stop)
            .is_some_and(|fifo| matches!(fifo.response, LastResponse::Busy(_)));
        if is_held || is_cycle {
            self.gave_way_at = self.gave_way_at.min(now);
        }

        // If readers or permit holders were admitted, the call would have to wait for their holds all over again. So it
        // keeps them out for as long as that took. Time spent behind other calls does not count, or each would prolong the next.
        self.excludes_sharers_until = if is_cycle { now } else { since + waited_for_holders };

        for stop in std::mem::replace(&mut self.first_stop, self.current_stop)..self.current_stop {
            self.leave_queue(state, stop, now);
        }
        Moment::NEVER
    }

    fn reservation_timeout(&self) -> Duration {
        Duration::from_millis(self.reservation_timeout_millis.into()).max(INITIAL_RESERVATION_TIMEOUT)
    }

    /// The awaited key stayed held for `overrun` after the reservation had ended. Only that time shows how long its holds
    /// are, because until then its holder may have been waiting for a reserved key. Even that time may include
    /// another call's reservation, so only half of it counts.
    fn extend_reservation_timeout(&mut self, overrun: Duration) {
        let timeout = self.reservation_timeout();
        let extended = timeout + (overrun / 2).clamp(timeout / 4, timeout * 3);
        self.reservation_timeout_millis = extended.as_millis().try_into().unwrap_or(u32::MAX);
    }

    pub(super) fn move_to_queue(&mut self, state: &mut State, mut stop: u8, now: Moment) {
        let index = self.route.key_index_at(stop);

        // The store reports the first busy key in byte order. If the current key precedes that one, it must be free, so
        // forget its last response.
        if let Some(fifo) = self
            .queue_at_position(state, self.current_stop)
            .filter(|_| self.route.key_index_at(self.current_stop) < index)
        {
            fifo.response = LastResponse::None;
        }

        let gave_way_at = std::mem::replace(&mut self.gave_way_at, Moment::NEVER);
        if gave_way_at != Moment::NEVER {
            self.extend_reservation_timeout(now.since(gave_way_at));
            self.route.move_to_start(self.first_stop..=self.current_stop);
            self.current_stop -= self.first_stop;
            self.first_stop = 0;
            stop = self.route.position_of_key(index);
        }

        for later in self.first_stop.max(stop + 1)..=self.current_stop {
            self.leave_queue(state, later, now);
        }
        for earlier in 0..=stop {
            let fifo = self.enqueue(state, earlier, now);
            // Another call may have reserved the key meanwhile. Counting that time would end the new reservation at once,
            // and discard a route that was never tried.
            if gave_way_at != Moment::NEVER && fifo.is_front(self.arrival) {
                fifo.reserved_since = None;
            }
        }

        self.first_stop = 0;
        self.current_stop = stop;
    }
}
