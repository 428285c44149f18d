//! Flow control for renewals, and the overload signal that it yields.
//!
//! A renewal that is queued inside a store spends its timeout there, so under overload every renewal would time out
//! just before its response. Renewals therefore wait here, earliest deadline first, and only a limited number is in
//! flight. The limit grows until latency does. A lease is due after a third of its TTL, so the held locks survive more
//! than twice the load at which this queue starts to grow.
//!
//! Invariant: only successful responses count as evidence of overload. A store that fails or stalls is not overloaded.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use crate::lease::Lease;
use crate::rt::env::Env;
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// The lowest concurrency limit, in keys. A locker that holds no more than this never queues a renewal.
pub(crate) const MIN_LIMIT: u64 = 16;
/// Extra latency up to this much counts as noise rather than as queueing in the store.
const LATENCY_NOISE: Duration = Duration::from_millis(25);
/// Renewals are behind when draining the queue takes more than this fraction of their interval.
const LAG_DIVISOR: u64 = 16;
/// Throughput is the best of this many round trips, so that one stall does not lower it.
const THROUGHPUT_ROUNDS: usize = 4;

/// Renewals per hour. The unit keeps the rate of a long lease an integer.
pub(crate) type Rate = u64;

/// The rate of `count` renewals in each `period`.
fn rate(count: u64, period: Duration) -> Rate {
    count.saturating_mul(3_600_000_000) / u64::try_from(period.as_micros()).unwrap_or(u64::MAX).max(1)
}

/// The rate at which the leases of one lock need renewals: three in each ttl.
pub(crate) fn renewal_rate(leases: &[Lease]) -> Rate {
    rate(3 * leases.len() as u64, leases[0].ttl)
}

/// The cost and time limits of one request.
#[derive(Clone, Copy)]
pub(crate) struct RequestCost {
    pub(crate) keys: u64,
    /// The rate at which its lock needs renewals.
    pub(crate) renewal_rate: Rate,
    /// When it is too late to send it.
    pub(crate) deadline: Moment,
    pub(crate) timeout: Duration,
}

/// A locker's renewal limiters. Retries have their own, so that keys on a failed node do not delay the others.
#[derive(Default)]
pub(crate) struct RenewalLimiters {
    pub(crate) first_attempts: AdaptiveLimiter,
    pub(crate) retries: AdaptiveLimiter,
}

impl RenewalLimiters {
    /// The store's measured throughput, if renewals are falling behind although it responds.
    pub(crate) fn capacity_if_saturated(&self, now: Moment) -> Option<Rate> {
        self.first_attempts.capacity_if_saturated(now).or_else(|| self.retries.capacity_if_saturated(now))
    }
}

/// A concurrency limit that adapts to latency, and the queue of requests waiting for it.
#[derive(Default)]
pub(crate) struct AdaptiveLimiter {
    state: Mutex<State>,
    /// Lets acquisitions skip the mutex while nothing is queued.
    has_queue: AtomicBool,
}

#[derive(Default)]
struct State {
    next_id: u64,
    queue: BTreeMap<(Moment, u64), (RequestCost, Arc<Notify>)>,
    queued_renewal_rate: Rate,
    /// IDs and key counts of the requests that count against the limit, oldest first.
    in_flight: VecDeque<(u64, u64)>,
    keys_in_flight: u64,
    last_sent: Moment,
    /// How far the limit exceeds `MIN_LIMIT`.
    limit_above_min: u64,
    latency: Duration,
    /// The lowest latency since the limit was last at its minimum.
    base_latency: Duration,
    keys_completed: u64,
    last_response: Moment,
    /// The best throughput in each of the latest round trips, newest first.
    throughput: [Rate; THROUGHPUT_ROUNDS],
    round_started: Moment,
    /// Until when `throughput` counts as the store's capacity. It only does if it was measured at the limit.
    measured_until: Moment,
}

/// A request's entry in the limiter, first queued and then in flight. Dropping it makes room for the next.
pub(crate) struct Slot<'a> {
    limiter: &'a AdaptiveLimiter,
    env: &'a Env,
    id: u64,
    cost: RequestCost,
    /// Notified when the request leaves the queue. `None` if it never had to wait.
    pub(crate) ready: Option<Arc<Notify>>,
    completed_before: u64,
    has_succeeded: bool,
}

impl AdaptiveLimiter {
    pub(crate) fn enter<'a>(&'a self, env: &'a Env, cost: RequestCost) -> Slot<'a> {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        let ready = (!state.has_room()).then(Arc::<Notify>::default);
        if let Some(ready) = &ready {
            state.queue.insert((cost.deadline, id), (cost, Arc::clone(ready)));
            state.queued_renewal_rate += cost.renewal_rate;
            self.has_queue.store(true, Ordering::Relaxed);
        } else {
            state.send(id, cost.keys, env.now());
        }
        Slot {
            limiter: self,
            env,
            id,
            cost,
            ready,
            completed_before: state.keys_completed,
            has_succeeded: false,
        }
    }

    /// The recent throughput, if requests are queued. Zero before the first response.
    pub(crate) fn throughput_if_queued(&self) -> Option<Rate> {
        self.has_queue.load(Ordering::Relaxed).then(|| self.state.lock().throughput)?.into_iter().max()
    }

    fn capacity_if_saturated(&self, now: Moment) -> Option<Rate> {
        if !self.has_queue.load(Ordering::Relaxed) {
            return None;
        }
        let state = self.state.lock();
        let capacity = state.throughput.into_iter().max()?;
        (now < state.measured_until && state.queued_renewal_rate > capacity / LAG_DIVISOR).then_some(capacity)
    }
}

impl State {
    fn has_room(&self) -> bool {
        self.keys_in_flight < MIN_LIMIT + self.limit_above_min
    }

    fn send(&mut self, id: u64, keys: u64, now: Moment) {
        self.in_flight.push_back((id, keys));
        self.keys_in_flight += keys;
        self.last_sent = now;
    }

    fn dequeue(&mut self, queue_key: (Moment, u64)) -> Option<(RequestCost, Arc<Notify>)> {
        self.queue.remove(&queue_key).inspect(|(cost, _)| self.queued_renewal_rate -= cost.renewal_rate)
    }

    fn position(&self, id: u64) -> Option<usize> {
        self.in_flight.iter().position(|(other, _)| *other == id)
    }

    fn admit_queued(&mut self, now: Moment) {
        while self.has_room() {
            // Serving leases that will expire in flight anyway would make all those behind them late too.
            let viable = self.queue.range((now + self.latency * 2, 0)..).next();
            let Some((&queue_key, _)) = viable.or_else(|| self.queue.last_key_value()) else { return };
            if let Some((cost, ready)) = self.dequeue(queue_key) {
                self.send(queue_key.1, cost.keys, now);
                ready.notify_one();
            }
        }
    }

    fn adjust_limit(&mut self, cost: RequestCost, latency: Duration) {
        self.latency = latency;
        // Latency at the minimum limit is the link's own, which may have risen.
        self.base_latency = if self.limit_above_min == 0 { latency } else { self.base_latency.min(latency) };
        let target = self.base_latency * 3 / 2 + LATENCY_NOISE.min(cost.timeout / 8);
        // Leave half of the remaining timeout as a margin.
        if latency > target.min((self.base_latency + cost.timeout) / 2) {
            self.limit_above_min = self.limit_above_min.saturating_sub(cost.keys);
        } else if !self.queue.is_empty() {
            self.limit_above_min += cost.keys;
        }
    }
}

impl Slot<'_> {
    /// Whether the request may be sent. If nothing has been sent for `stall_timeout`, one request is sent regardless:
    /// those in flight may be stuck, with timeouts longer than this lease lasts.
    pub(crate) fn try_start(&mut self, stall_timeout: Duration) -> bool {
        let (mut state, now) = (self.limiter.state.lock(), self.env.now());
        let queue_key = (self.cost.deadline, self.id);
        if now.since(state.last_sent) >= stall_timeout && state.dequeue(queue_key).is_some() {
            state.send(self.id, self.cost.keys, now);
            // Its response says nothing about capacity.
            self.ready = None;
        }
        self.completed_before = state.keys_completed;
        !state.queue.contains_key(&queue_key)
    }

    /// Whether responses are still arriving for requests from about the time when this one was `sent`.
    pub(crate) fn is_advancing(&self, sent: Moment, now: Moment) -> bool {
        let (state, timeout) = (self.limiter.state.lock(), self.cost.timeout);
        now.since(state.last_response) < timeout && state.last_response - state.latency < sent + timeout / 4
    }

    /// Raises the latency up to which this request increases the limit, if the link alone is about that slow.
    pub(crate) fn allow_for_base_latency(mut self) -> Self {
        self.cost.timeout = self.cost.timeout.max(self.limiter.state.lock().base_latency * 2);
        self
    }

    /// Records the successful response to the request that was sent at `sent`.
    pub(crate) fn succeeded(mut self, sent: Moment, now: Moment) {
        self.has_succeeded = true;
        let mut state = self.limiter.state.lock();
        // Requests that this one has overtaken are not waiting for the link, so they stop counting against the limit
        // too.
        if let Some(position) = state.position(self.id) {
            let keys: u64 = state.in_flight.drain(..=position).map(|(_, keys)| keys).sum();
            state.keys_in_flight -= keys;
        }
        state.adjust_limit(self.cost, now.since(sent));
        state.last_response = now;
        state.keys_completed += self.cost.keys;
        if sent >= state.round_started {
            state.throughput.rotate_right(1);
            (state.throughput[0], state.round_started) = (0, now);
        }
        let sample = rate(state.keys_completed - self.completed_before, now.since(sent));
        state.throughput[0] = state.throughput[0].max(sample);
        if self.ready.is_some() {
            state.measured_until = now + self.cost.timeout;
        }
    }

    /// Records a timeout, which lowers the limit unless later requests have succeeded.
    pub(crate) fn timed_out(self) {
        let mut state = self.limiter.state.lock();
        if state.position(self.id).is_some() {
            state.limit_above_min = state.limit_above_min.saturating_sub(2 * self.cost.keys);
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        // In a forked child, the thread that held the mutex is not there to unlock it.
        if self.env.is_forked() {
            return;
        }
        let mut state = self.limiter.state.lock();
        if !self.has_succeeded
            && state.dequeue((self.cost.deadline, self.id)).is_none()
            && let Some(position) = state.position(self.id)
        {
            state.in_flight.remove(position);
            state.keys_in_flight -= self.cost.keys;
        }
        state.admit_queued(self.env.now());
        self.limiter.has_queue.store(!state.queue.is_empty(), Ordering::Relaxed);
    }
}
