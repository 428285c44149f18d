//! Limits how many renewals are in flight, and detects when the store cannot keep up with them.
//!
//! A renewal that is queued inside a store spends its timeout there, so under overload every renewal would time out
//! just before its response. Renewals therefore wait here, earliest deadline first, and only a limited number is in
//! flight. That limit is raised until response times start to rise. A renewal is due after a third of the lease's TTL
//! and can wait for most of the rest, so the held locks survive more than twice the load at which this queue starts to
//! grow.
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
use crate::time::{Moment, saturating_micros};

/// The lowest concurrency limit, in keys. A locker that holds no more than this never queues a renewal.
pub(crate) const MIN_CONCURRENCY_LIMIT: u64 = 16;
/// Latency may rise by up to this much without being taken as a sign that requests are queueing in the store.
const LATENCY_INCREASE_TOLERANCE: Duration = Duration::from_millis(25);
/// Replaces that for a backlog that has only seconds. Jitter must not keep its limit at the minimum.
const URGENT_LATENCY_INCREASE_TOLERANCE: Duration = Duration::from_millis(250);
/// The store is overloaded if sending all queued renewals would take more than `1 / MAX_BACKLOG_DIVISOR` of the time
/// between two renewals of a lease.
const MAX_BACKLOG_DIVISOR: u64 = 16;
/// Throughput is estimated as the best of this many recent round trips, so that one stall does not lower the estimate.
const THROUGHPUT_SAMPLE_COUNT: usize = 4;

/// A rate of renewals. It is counted per hour so that even a lease with a long TTL has a nonzero integer rate.
pub(crate) type RatePerHour = u64;

/// The rate of `count` renewals in each `period`.
fn rate_per_hour(count: u64, period: Duration) -> RatePerHour {
    count.saturating_mul(3_600_000_000) / saturating_micros(period).max(1)
}

/// How often the leases of one lock need renewing in total: each is renewed three times per TTL.
pub(crate) fn renewal_rate(leases: &[Lease]) -> RatePerHour {
    rate_per_hour(3 * leases.len() as u64, leases[0].ttl)
}

/// What the limiter needs to know about a request: the load that it causes, and its time limits.
#[derive(Clone, Copy)]
pub(crate) struct RequestLoadAndDeadlines {
    pub(crate) keys: u64,
    /// How often the lock that this request renews needs renewals. Zero if the request is not a renewal.
    pub(crate) renewal_rate: RatePerHour,
    /// The time after which it is too late to send the request.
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
    /// Returns the store's measured throughput if the store responds but too slowly to keep up with the queued
    /// renewals. Otherwise returns `None`.
    pub(crate) fn throughput_if_overloaded(&self, now: Moment) -> Option<RatePerHour> {
        self.first_attempts
            .throughput_if_overloaded(now)
            .or_else(|| self.retries.throughput_if_overloaded(now))
    }
}

/// A limit on concurrent requests that adapts to latency, and the queue of requests that wait for room under it.
#[derive(Default)]
pub(crate) struct AdaptiveLimiter {
    state: Mutex<State>,
    /// Whether any request is queued. Acquisitions read this to avoid locking `state` when the queue is empty.
    has_queue: AtomicBool,
}

#[derive(Default)]
struct State {
    next_id: u64,
    queue: BTreeMap<(Moment, u64), (RequestLoadAndDeadlines, Arc<Notify>)>,
    queued_renewal_rate: RatePerHour,
    /// IDs and key counts of the requests that count against the limit, oldest first.
    in_flight: VecDeque<(u64, u64)>,
    keys_in_flight: u64,
    last_sent: Moment,
    /// How far the concurrency limit currently exceeds `MIN_CONCURRENCY_LIMIT`.
    limit_above_min: u64,
    latency: Duration,
    /// The lowest latency since the concurrency limit was last at its minimum: an estimate of the latency without load.
    base_latency: Duration,
    keys_completed: u64,
    last_response: Moment,
    /// The best throughput in each of the latest round trips, newest first.
    throughput: [RatePerHour; THROUGHPUT_SAMPLE_COUNT],
    round_started: Moment,
    /// Until this time, `throughput` is taken as the most that the store can serve. Only a response to a request that
    /// had to queue extends it, because only then was the concurrency limit fully used.
    throughput_valid_until: Moment,
}

/// A request's entry in the limiter, first queued and then in flight. Dropping it makes room for the next request.
pub(crate) struct LimiterPermit<'a> {
    limiter: &'a AdaptiveLimiter,
    env: &'a Env,
    id: u64,
    cost: RequestLoadAndDeadlines,
    /// Notified when the request leaves the queue. `None` if it never had to wait.
    pub(crate) ready: Option<Arc<Notify>>,
    keys_completed_at_start: u64,
    latency_tolerance: Duration,
    has_succeeded: bool,
}

impl AdaptiveLimiter {
    pub(crate) fn start_or_enqueue<'a>(
        &'a self,
        env: &'a Env,
        cost: RequestLoadAndDeadlines,
    ) -> LimiterPermit<'a> {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        let ready = (!state.has_room()).then(Arc::<Notify>::default);
        if let Some(ready) = &ready {
            state.queue.insert((cost.deadline, id), (cost, Arc::clone(ready)));
            state.queued_renewal_rate += cost.renewal_rate;
            self.has_queue.store(true, Ordering::Relaxed);
        } else {
            state.mark_in_flight(id, cost.keys, env.now());
        }
        LimiterPermit {
            limiter: self,
            env,
            id,
            cost,
            ready,
            keys_completed_at_start: state.keys_completed,
            latency_tolerance: LATENCY_INCREASE_TOLERANCE,
            has_succeeded: false,
        }
    }

    /// The recent throughput, if requests are queued. Zero before the first response.
    pub(crate) fn throughput_if_backlogged(&self) -> Option<RatePerHour> {
        self.has_queue.load(Ordering::Relaxed).then(|| self.state.lock().throughput)?.into_iter().max()
    }

    fn throughput_if_overloaded(&self, now: Moment) -> Option<RatePerHour> {
        if !self.has_queue.load(Ordering::Relaxed) {
            return None;
        }
        let state = self.state.lock();
        let capacity = state.throughput.into_iter().max()?;
        (now < state.throughput_valid_until && state.queued_renewal_rate > capacity / MAX_BACKLOG_DIVISOR)
            .then_some(capacity)
    }
}

impl State {
    fn has_room(&self) -> bool {
        self.keys_in_flight < MIN_CONCURRENCY_LIMIT + self.limit_above_min
    }

    fn mark_in_flight(&mut self, id: u64, keys: u64, now: Moment) {
        self.in_flight.push_back((id, keys));
        self.keys_in_flight += keys;
        self.last_sent = now;
    }

    fn dequeue(&mut self, queue_key: (Moment, u64)) -> Option<(RequestLoadAndDeadlines, Arc<Notify>)> {
        self.queue.remove(&queue_key).inspect(|(cost, _)| self.queued_renewal_rate -= cost.renewal_rate)
    }

    fn in_flight_index(&self, id: u64) -> Option<usize> {
        self.in_flight.iter().position(|(other, _)| *other == id)
    }

    fn start_queued(&mut self, now: Moment) {
        while self.has_room() {
            // Prefer the most urgent request that can still complete before its deadline. Sending requests whose leases
            // will expire in flight anyway would make all those behind them late too.
            let viable = self.queue.range((now + self.latency * 2, 0)..).next();
            let Some((&queue_key, _)) = viable.or_else(|| self.queue.last_key_value()) else { return };
            if let Some((cost, ready)) = self.dequeue(queue_key) {
                self.mark_in_flight(queue_key.1, cost.keys, now);
                ready.notify_one();
            }
        }
    }

    fn adjust_limit(&mut self, cost: RequestLoadAndDeadlines, latency: Duration, tolerance: Duration) {
        self.latency = latency;
        // At the minimum concurrency limit, latency is due to the network rather than to load. It replaces the baseline
        // even if it is higher, because the network may have become slower.
        self.base_latency = if self.limit_above_min == 0 { latency } else { self.base_latency.min(latency) };
        let target = self.base_latency * 3 / 2 + tolerance.min(cost.timeout / 8);
        // Lower the limit if latency exceeds the target, or is more than halfway from the baseline to the timeout.
        if latency > target.min((self.base_latency + cost.timeout) / 2) {
            self.limit_above_min = self.limit_above_min.saturating_sub(cost.keys);
        } else if !self.queue.is_empty() {
            self.limit_above_min += cost.keys;
        }
    }
}

impl LimiterPermit<'_> {
    /// Returns whether the request has left the queue and may be sent. If the limiter has sent nothing for
    /// `stall_timeout`, this request is admitted despite the limit: the requests in flight may be stuck, and their
    /// timeouts may be longer than this request's lease lasts.
    pub(crate) fn try_start(&mut self, stall_timeout: Duration) -> bool {
        let mut state = self.limiter.state.lock();
        let now = self.env.now();
        let queue_key = (self.cost.deadline, self.id);
        if now.since(state.last_sent) >= stall_timeout && state.dequeue(queue_key).is_some() {
            state.mark_in_flight(self.id, self.cost.keys, now);
            // The request bypassed the limit, so its response must not count as a measurement of capacity.
            self.ready = None;
        }
        self.keys_completed_at_start = state.keys_completed;
        !state.queue.contains_key(&queue_key)
    }

    /// Whether the store is still working through a backlog that includes this request, which was sent at `sent`: the
    /// latest response is recent, and answered a request that was sent before this one or shortly after it.
    pub(crate) fn are_earlier_requests_completing(&self, sent: Moment, now: Moment) -> bool {
        let state = self.limiter.state.lock();
        let timeout = self.cost.timeout;
        now.since(state.last_response) < timeout && state.last_response - state.latency < sent + timeout / 4
    }

    /// Raises this request's timeout to at least twice the baseline latency. The concurrency limit only grows while
    /// latency is well below that timeout, so it could otherwise never grow on a slow network.
    pub(crate) fn extend_timeout_for_base_latency(mut self) -> Self {
        self.cost.timeout = self.cost.timeout.max(self.limiter.state.lock().base_latency * 2);
        self
    }

    /// Lets this request's response raise the concurrency limit despite a higher latency.
    pub(crate) fn mark_urgent(&mut self) {
        self.latency_tolerance = URGENT_LATENCY_INCREASE_TOLERANCE;
    }

    /// Records the successful response to the request that was sent at `sent`.
    pub(crate) fn record_success(mut self, sent: Moment, now: Moment) {
        self.has_succeeded = true;
        let mut state = self.limiter.state.lock();
        // Requests that were sent before this one and are still unanswered are delayed by something other than the
        // connection's capacity, so they stop counting against the concurrency limit too.
        if let Some(position) = state.in_flight_index(self.id) {
            let keys: u64 = state.in_flight.drain(..=position).map(|(_, keys)| keys).sum();
            state.keys_in_flight -= keys;
        }
        state.adjust_limit(self.cost, now.since(sent), self.latency_tolerance);
        state.last_response = now;
        state.keys_completed += self.cost.keys;
        if sent >= state.round_started {
            state.throughput.rotate_right(1);
            state.throughput[0] = 0;
            state.round_started = now;
        }
        let sample = rate_per_hour(state.keys_completed - self.keys_completed_at_start, now.since(sent));
        state.throughput[0] = state.throughput[0].max(sample);
        if self.ready.is_some() {
            state.throughput_valid_until = now + self.cost.timeout;
        }
    }

    /// Records that the request timed out. This lowers the concurrency limit, unless a request that was sent later has
    /// already succeeded.
    pub(crate) fn record_timeout(self) {
        let mut state = self.limiter.state.lock();
        if state.in_flight_index(self.id).is_some() {
            state.limit_above_min = state.limit_above_min.saturating_sub(2 * self.cost.keys);
        }
    }
}

impl Drop for LimiterPermit<'_> {
    fn drop(&mut self) {
        // In a forked child, the mutex may be locked forever by a thread that exists only in the parent.
        if self.env.is_forked() {
            return;
        }
        let mut state = self.limiter.state.lock();
        if !self.has_succeeded
            && state.dequeue((self.cost.deadline, self.id)).is_none()
            && let Some(position) = state.in_flight_index(self.id)
        {
            state.in_flight.remove(position);
            state.keys_in_flight -= self.cost.keys;
        }
        state.start_queued(self.env.now());
        self.limiter.has_queue.store(!state.queue.is_empty(), Ordering::Relaxed);
    }
}
