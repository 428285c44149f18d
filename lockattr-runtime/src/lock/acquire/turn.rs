//! Waiting for a turn among processes, on a store with a waitlist.
//!
//! Invariant: the waitlist only delays attempts, and never the last one. It never grants a lock, and its errors fail no request.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use super::Acquisition;
use super::line::Ticket;
use crate::error::LockError;
use crate::lease::Lease;
use crate::lock::engine::waitlist::{Place, Waiter, has_room};
use crate::lock::state::retry::{Answer, News};
use crate::lock::state::waiters::{Obstacle, Seen};
use crate::rt::future::{either, until};
use crate::time::Moment;

/// A request for several keys often cannot use its turn, so it takes a place only after retrying for this long.
const MULTI_KEY_DELAY: Duration = Duration::from_millis(250);
/// How often the local tasks behind this one are told who holds the key.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// A request's places, by the index of their key.
pub(super) struct Places {
    of_key: BTreeMap<usize, Place>,
    since: Moment,
}

impl Acquisition<'_> {
    /// Before the first attempt, lets waiting processes go first if there is reason to expect any.
    pub(super) async fn yield_to_waiters(&mut self) -> Result<(), LockError> {
        let shared = &self.locker.shared;
        let [key] = &*self.request.keys else { return Ok(()) };
        if !shared.store.has_waitlist() || self.request.options.once_per.is_some() || self.has_handoff() {
            return Ok(());
        }
        let now = shared.env.now();
        let is_wanted = shared.others.is_wanted(key, now);
        let probe = if is_wanted { None } else { shared.polling.lock().reserve_probe(key, now) };
        if is_wanted || probe.is_some() {
            // Boxed, so that the futures of tasks in the local queue stay small.
            if self.ticket.is_none() {
                self.ticket = Box::pin(self.queue_for_permit()).await?;
            }
            if self.take_place(0) {
                Box::pin(self.wait_for_turn()).await?;
            }
        }
        if let Some(class) = probe {
            shared.polling.lock().probed(class, now, shared.env.now());
        }
        Ok(())
    }

    /// Joins the local queue, unless a permit is free and nobody waits. The queue admits one caller at a time, which would leave a large
    /// semaphore underused.
    async fn queue_for_permit(&self) -> Result<Option<Ticket>, LockError> {
        let shared = &self.locker.shared;
        let leases = self.request.leases(shared.env.owner(), 1);
        let left = shared.env.now().until(self.retry.deadline());
        if shared.within(left, pin!(has_room(shared, &leases[0]))).await != Some(false) {
            return Ok(None);
        }
        self.wait_in_line().await.map(Some)
    }

    /// Returns whether the waitlist schedules the attempt that follows `answer`.
    pub(super) fn join_waitlist(&mut self, answer: Answer) -> bool {
        let (Answer::Taken { news, .. }, Some((index, _))) = (answer, &self.answers.taken) else {
            return false;
        };
        let shared = &self.locker.shared;
        if !shared.store.has_waitlist() || news == News::Window {
            self.places = None;
            return false;
        }
        let is_early =
            self.request.keys.len() > 1 && shared.env.now() < self.request.started + MULTI_KEY_DELAY;
        !is_early && self.take_place(*index)
    }

    fn take_place(&mut self, index: usize) -> bool {
        let (shared, deadline) = (&self.locker.shared, self.retry.deadline());
        let now = shared.env.now();
        let Some(ticket) = self.ticket.as_ref().filter(|_| now < deadline) else { return false };
        let places =
            self.places.get_or_insert_with(|| Box::new(Places { of_key: BTreeMap::new(), since: now }));
        let arrival = places.of_key.values().find_map(|place| place.progress().arrival);
        // Busy keys are rarely free together, so earlier ones stay reserved. Reserving later ones could form a cycle.
        places.of_key.retain(|key, _| *key <= index);
        let owner = self.lease.as_ref().map(|claim| claim.leases()[0].owner);
        if let Some(place) = places.of_key.get(&index) {
            place.resume(owner);
            return true;
        }
        let room = if self.request.keys.len() > 1 { &shared.multi_key_places } else { &shared.places };
        let Ok(permit) = Arc::clone(room).try_acquire_owned() else {
            self.places = None;
            return false;
        };
        let leases = self.request.leases(owner.unwrap_or_else(|| shared.env.owner()), 1);
        // Only an attempt reports a used window.
        let lease = Lease { once_per: None, ..leases[index].clone() };
        let waiter = Waiter { lease, line: Arc::clone(&ticket.line), since: places.since, deadline, arrival };
        places.of_key.insert(index, Place::new(shared, waiter, permit));
        true
    }

    /// Waits for the turn of the latest place, a handoff from a local task, or the deadline.
    pub(super) async fn wait_for_turn(&mut self) -> Result<(), LockError> {
        let (shared, deadline) = (&self.locker.shared, self.retry.deadline());
        loop {
            let closed = shared.closed.notified();
            self.refuse_closed()?;
            let place = self.places.as_ref().and_then(|places| places.of_key.last_key_value());
            let (Some(ticket), Some((&index, place))) = (&self.ticket, place) else { return Ok(()) };
            let handoff = async {
                while !self.has_handoff() {
                    ticket.wake.notified().await;
                    place.hint();
                }
            };
            let report = shared.env.sleep_until(deadline.min(shared.env.now() + REPORT_INTERVAL));
            let ready = until(either(pin!(closed), report), either(pin!(handoff), pin!(place.turn()))).await;
            let now = shared.env.now();
            if ready.is_some() || now >= deadline {
                return self.refuse_closed();
            }
            let obstacle =
                place.progress().holder.map(|holder| Obstacle { holder: Some(holder), window: None });
            ticket.asks(now);
            ticket.line.tell(obstacle.clone().map_or(Seen::Nothing, Seen::Taken), Some(index));
            if let Some(obstacle) = obstacle {
                self.answers.taken = Some((index, obstacle));
                self.log_long_wait();
            }
        }
    }

    fn has_handoff(&self) -> bool {
        self.ticket.as_ref().is_some_and(|ticket| ticket.line.has_handoff())
    }
}
