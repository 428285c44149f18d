//! One call's progress through the queues of its keys.
//!
//! A call passes through the queues of its [`QueueRoute`] in order. Each of these queues is called a *stop*. Once the call
//! has reached the front of them all, it waits at whichever key the store reports as busy. It has the same arrival
//! number in every queue, so waiters never form a cycle.
//!
//! Invariant: a call is in no queue after the one where it waits.

mod lone;
mod reservation;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::fifo::{KeyQueue, WaiterEntry};
use super::route::QueueRoute;
use super::status::{QueuePosition, WaiterStatus};
use super::{BusyReason, HandoffRequirements, KeySet, LastResponse, QueueClass, State, WaitQueues};
use crate::lease::{Holder, Mode, Owner};
use crate::lock::state::retry;
use crate::time::Moment;

/// If the task at the front of a queue is not polled for this long, the waiters behind it skip it.
pub(super) const UNPOLLED_FRONT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a multi-key call at first stays in the queues of its earlier keys while it waits at a later key. Busy keys
/// are rarely all free at once, so the time grows whenever it runs out.
pub(super) const INITIAL_RESERVATION_TIMEOUT: Duration = Duration::from_millis(250);
/// How long the store's last response to a queue counts as recent: the front's usual poll interval, plus jitter. If the
/// response is older when a call begins, the store may be down.
const MAX_RESPONSE_AGE: Duration = retry::FALLBACK_POLL_INTERVAL.saturating_add(Duration::from_millis(100));

/// How far a call has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// It has not yet reached the front of every queue of its route.
    EnRoute,
    /// It has, and now waits at whichever key is busy.
    PassedAllStops,
    /// It is making its first attempt, and found no other call for its key. Another may have queued behind it since.
    Alone,
    /// It was granted its key while it was still alone, and is in no queue.
    Left,
}

pub(crate) struct Waiter {
    pub(crate) notify: Arc<Notify>,
    arrival: u64,
    route: QueueRoute,
    /// The keys already held by the locked bodies that enclose this call. Boxed to keep each waiting future small.
    outer_keys: Option<Box<KeySet>>,
    mode: Mode,
    handoff_requirements: Option<HandoffRequirements>,
    /// The call is in the queues at positions `first_stop..=current_stop` of its route, and waits in the last of them.
    first_stop: u8,
    current_stop: u8,
    /// Zero until a reservation has run out. In milliseconds, to keep each waiting future small.
    reservation_timeout_millis: u32,
    /// When the call gave up its earlier keys because the key that it waits for is held, or `NEVER`. The next time that
    /// it changes queues, that key moves to the start of its route.
    gave_way_at: Moment,
    /// Until when the call keeps new readers and permit holders out of the keys that it no longer reserves.
    excludes_sharers_until: Moment,
    progress: Progress,
    is_counted: bool,
}

impl Waiter {
    pub(crate) fn new(
        keys: KeySet,
        outer_keys: Vec<Arc<str>>,
        class: QueueClass,
        mode: Mode,
        handoff_requirements: Option<HandoffRequirements>,
    ) -> Self {
        Self {
            notify: Arc::default(),
            arrival: 0,
            route: QueueRoute::new(keys, class),
            outer_keys: (!outer_keys.is_empty()).then(|| Box::new(outer_keys.into())),
            mode,
            handoff_requirements: handoff_requirements.filter(|_| class == QueueClass::default()),
            first_stop: 0,
            current_stop: 0,
            reservation_timeout_millis: 0,
            gave_way_at: Moment::NEVER,
            excludes_sharers_until: Moment::default(),
            progress: Progress::EnRoute,
            is_counted: false,
        }
    }

    /// Counts the call as waiting, and returns whether it is newly counted. If `limit` tasks already wait, fails with
    /// their number.
    pub(crate) fn try_count_as_waiting_once(
        &mut self,
        queues: &WaitQueues,
        limit: usize,
    ) -> Result<bool, usize> {
        if self.is_counted {
            return Ok(false);
        }
        let mut state = queues.0.lock();
        if state.waiter_count >= limit {
            return Err(state.waiter_count);
        }
        state.waiter_count += 1;
        self.is_counted = true;
        Ok(true)
    }

    /// Joins the current stop's queue if necessary. Returns the call's status, and the latest time to poll again.
    pub(crate) fn poll_status(
        &mut self,
        queues: &WaitQueues,
        now: Moment,
        deadline: Moment,
    ) -> (WaiterStatus, Moment) {
        let mut state = queues.0.lock();
        if self.arrival == 0 {
            state.last_arrival += 1;
            self.arrival = state.last_arrival;
        }

        let reserved_until = self.update_reservation_and_get_expiry(&mut state, now);
        let fifo = self.enqueue(&mut state, self.current_stop, now);
        if !fifo.may_contact_store(self.arrival) && now.since(fifo.front_polled_at) >= UNPOLLED_FRONT_TIMEOUT
        {
            fifo.evict_waiters_ahead_of(self.arrival, now);
        }

        if !fifo.may_contact_store(self.arrival) {
            let passes_at = fifo.time_to_pass_unused_reservation(self.arrival);
            let status = WaiterStatus::Behind {
                is_woken: fifo.take_wakeup(self.arrival),
                may_attempt_once: passes_at <= now || fifo.would_store_reject(self.mode, deadline),
                reads_with_front: self.mode == Mode::Shared
                    && fifo.front().is_some_and(|front| front.mode == Mode::Shared),
            };

            let period = if self.first_stop < self.current_stop {
                UNPOLLED_FRONT_TIMEOUT / 2
            } else {
                UNPOLLED_FRONT_TIMEOUT
            };
            let poll_at = reserved_until.min(now + period);
            return (status, if now < passes_at { poll_at.min(passes_at) } else { poll_at });
        }

        let is_front = fifo.is_front(self.arrival);
        if is_front {
            fifo.front_polled_at = now;
        }

        let status = if is_front
            && fifo.handoff.is_some_and(|(_, offered)| self.handoff_requirements == Some(offered))
        {
            WaiterStatus::Handoff
        } else {
            WaiterStatus::Ready {
                is_woken: fifo.take_wakeup(self.arrival),
                is_held_locally: fifo.is_held_locally,
            }
        };

        (status, reserved_until.min(now + UNPOLLED_FRONT_TIMEOUT / 2))
    }

    /// Moves a [`Ready`](WaiterStatus::Ready) call to the next queue of its route. Returns `false` if it has passed
    /// them all.
    pub(crate) fn advance_to_next_queue(&mut self) -> bool {
        let advances = self.progress == Progress::EnRoute && self.current_stop + 1 < self.route.queue_count();
        if advances {
            self.current_stop += 1;
        } else {
            self.progress = Progress::PassedAllStops;
        }
        advances
    }

    /// Whether the call is in the queue of the key with this index, either waiting there or reserving the key.
    pub(crate) fn is_queued_for_key(&self, index: usize) -> bool {
        (self.first_stop..=self.current_stop).contains(&self.route.position_of_key(index))
    }

    /// The [rank](crate::lease::Lease::rank) of the key with this index, which is the key's position in the route. Once
    /// `excludes_sharers_until` has passed, keys whose queues the call has left are ranked last.
    pub(crate) fn key_rank(&self, index: usize, now: Moment) -> u8 {
        self.route.position_of_key(index).wrapping_sub(if now < self.excludes_sharers_until {
            0
        } else {
            self.first_stop
        })
    }

    pub(crate) fn take_handoff(&self, queues: &WaitQueues) -> Option<Owner> {
        if self.progress == Progress::Alone {
            return None;
        }
        let mut state = queues.0.lock();
        let fifo = self
            .queue_at_position(&mut state, self.current_stop)
            .filter(|fifo| fifo.is_front(self.arrival))?;
        fifo.handoff
            .take_if(|(_, offered)| self.handoff_requirements == Some(*offered))
            .map(|(owner, _)| owner)
    }

    pub(crate) fn begin_attempt(&self, queues: &WaitQueues) -> QueuePosition {
        let is_alone = self.progress == Progress::Alone;
        let mut attempt =
            QueuePosition { is_front: is_alone, waiters_behind: 0, last_handoff_span: Duration::ZERO };
        if is_alone {
            return attempt;
        }
        let mut state = queues.0.lock();
        for stop in self.first_stop..=self.current_stop {
            let Some(fifo) = self.queue_at_position(&mut state, stop) else { continue };
            attempt.is_front = fifo.begin_attempt(self.arrival);
            attempt.waiters_behind = fifo.entries.len().saturating_sub(1);
            attempt.last_handoff_span = fifo.last_handoff_span;
        }
        attempt
    }

    /// Records an attempt that did not acquire the lock. The call then waits at the key with the index `blocked_at`, if
    /// known.
    pub(crate) fn end_unsuccessful_attempt(
        &mut self,
        queues: &WaitQueues,
        blocked_at: Option<usize>,
        response: LastResponse,
        sent: Moment,
        now: Moment,
    ) {
        let mut state = queues.0.lock();
        let awaits_window = matches!(response, LastResponse::Busy(BusyReason { window: Some(_), .. }));
        let mut stop = match blocked_at {
            Some(_) if awaits_window => 0,
            Some(index) => self.route.position_of_key(index),
            None => self.current_stop,
        };

        for stop in self.first_stop..=self.current_stop {
            let Some(fifo) = self.queue_at_position(&mut state, stop) else { continue };
            fifo.end_attempt(self.arrival);
            if blocked_at.is_none() {
                fifo.response = response.clone();
            } else if matches!(fifo.response, LastResponse::Failed(_)) {
                fifo.response = LastResponse::None;
            }
        }

        // Move to the queue of the key that blocked the attempt, but only if the call had reached the front of every
        // queue of its route. An attempt that was made out of turn does not move the call.
        if self.progress == Progress::PassedAllStops && stop != self.current_stop {
            self.move_to_queue(&mut state, stop, now);
            stop = self.current_stop;
            if awaits_window {
                self.progress = Progress::EnRoute;
            }
        }

        if let Some(fifo) = self.queue_at_position(&mut state, stop) {
            let busy_since = fifo.busy_since.filter(|_| fifo.reserved_since.is_none()).unwrap_or(now);
            fifo.busy_since = matches!(response, LastResponse::Busy(_)).then_some(busy_since);
            fifo.response = response;
            fifo.response_at = sent;
            fifo.reserved_since = None;
            fifo.is_contended |= blocked_at.is_some();
            fifo.stop_inviting_sharers();
        }
    }

    /// Records in each key's queue that this call has acquired the key. The waiters behind it are woken later, when it
    /// [leaves](Self::leave_queues).
    pub(crate) fn on_granted(
        &mut self,
        queues: &WaitQueues,
        holder: &Arc<Holder>,
        had_to_wait: bool,
        is_combined: bool,
        now: Moment,
    ) {
        let mut state = queues.0.lock();
        if self.leave_if_still_alone(&mut state) {
            return;
        }
        for stop in 0..self.route.queue_count() {
            let Some(fifo) = self.queue_at_position(&mut state, stop) else { continue };
            fifo.response = LastResponse::None;
            fifo.reserved_since = None;
            fifo.is_contended = true;
            fifo.response_at = now;
            if self.mode != Mode::Exclusive {
                // After a probe, a slow start would only invite the calls that are about to be cancelled.
                let is_probe = fifo.end_attempt(self.arrival);
                fifo.add_invitations(self.mode, had_to_wait, is_combined || is_probe);
            } else if stop >= self.route.window_queue_count() {
                fifo.response = LastResponse::Busy(BusyReason {
                    holder: Some(Arc::clone(holder)),
                    ..BusyReason::default()
                });
                fifo.is_held_locally = true;
                fifo.stop_inviting_sharers();
            }
        }
    }

    /// Returns the store's last response about any of this call's keys, with that key's index, unless the response is
    /// out of date for a call that began at `started`. A call far back in its queue is told that the key is busy.
    pub(crate) fn key_index_and_recent_response(
        &self,
        queues: &WaitQueues,
        started: Moment,
        now: Moment,
    ) -> (usize, LastResponse) {
        let mut state = queues.0.lock();
        let is_recent = |fifo: &KeyQueue| started.since(fifo.response_at) <= MAX_RESPONSE_AGE;
        let known = (0..self.route.queue_count()).find_map(|stop| {
            let fifo = self.queue_at_position(&mut state, stop)?;
            let is_current = match &fifo.response {
                LastResponse::None => false,
                LastResponse::Busy(BusyReason { window: Some(window), .. }) => now < window.ends_at,
                LastResponse::Busy(_) => is_recent(fifo),
                LastResponse::Failed(_) => true,
            };
            is_current.then(|| (self.route.key_index_at(stop), fifo.response.clone()))
        });
        let is_far_back = self
            .queue_at_position(&mut state, self.current_stop)
            .is_some_and(|fifo| is_recent(fifo) && fifo.has_many_writers_ahead(self.arrival));
        let index = self.route.key_index_at(self.current_stop);
        known.or(is_far_back.then(|| (index, LastResponse::Busy(BusyReason::default())))).unwrap_or_default()
    }

    /// Leaves all queues. Returns the owner of a lease that was handed off to this call, if the next waiter cannot
    /// accept it.
    pub(crate) fn leave_queues(&self, queues: &WaitQueues, now: Moment) -> Option<Owner> {
        if self.progress == Progress::Left {
            return None;
        }
        let mut state = queues.0.lock();
        state.waiter_count -= usize::from(self.is_counted);
        (self.first_stop..=self.current_stop)
            .fold(None, |unused, stop| self.leave_queue(&mut state, stop, now).or(unused))
    }

    /// Joins the queue at `stop`, unless the call is already in it, and returns the queue. A new entry counts as woken,
    /// because it may have missed a release.
    fn enqueue<'a>(&self, state: &'a mut State, stop: u8, now: Moment) -> &'a mut KeyQueue {
        let (key, class) = self.route.queue_at(stop);
        // Wake the front so that it can detect a deadlock: it may be reserving this key while it waits for one of the
        // keys that the new waiter holds.
        if self.outer_keys.is_some()
            && state.get(key, class).is_none_or(|fifo| !fifo.entries.contains_key(&self.arrival))
            && let Some(front) =
                state.get(key, QueueClass { window: None, ..class }).and_then(|fifo| fifo.front())
        {
            front.notify.notify_one();
        }
        let fifo = state.get_or_insert(key, class);
        if !fifo.entries.contains_key(&self.arrival) {
            fifo.insert(self.arrival, self.new_entry(), self.outer_keys.as_deref(), now);
        }
        fifo
    }

    fn new_entry(&self) -> WaiterEntry {
        let Self { mode, handoff_requirements, .. } = *self;
        WaiterEntry {
            notify: Arc::clone(&self.notify),
            mode,
            handoff_requirements,
            is_woken: true,
            is_in_flight: false,
        }
    }

    /// Leaves the queue at `stop`. If the next waiter cannot accept a pending handoff, removes it and returns its owner.
    fn leave_queue(&self, state: &mut State, stop: u8, now: Moment) -> Option<Owner> {
        let (key, class) = self.route.queue_at(stop);
        let fifo = state.get(key, class)?;
        fifo.remove(self.arrival, now);
        let unused = fifo.handoff.filter(|(_, offered)| !fifo.front_accepts_handoff(*offered));
        fifo.handoff.take_if(|_| unused.is_some());
        if fifo.entries.is_empty() {
            state.remove(key, class);
        }
        unused.map(|(owner, _)| owner)
    }

    fn queue_at_position<'a>(&self, state: &'a mut State, stop: u8) -> Option<&'a mut KeyQueue> {
        let (key, class) = self.route.queue_at(stop);
        state.get(key, class)
    }
}
