//! Admission control for custom cells. Without it, a burst of calls shares the store so evenly that all of them time out.
//!
//! Unlike a `Dispatcher`, it leaves each operation on its caller's task, and does not know the store's capacity.
//!
//! Invariant: an operation that hangs or is no longer polled keeps its slot only for a limited time.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use crate::error::StoreError;
use crate::rt::fork::ForkGuard;
use crate::rt::future::wait_for_either;
use crate::rt::keeper::Keeper;
use crate::rt::queue_timeout;
use crate::rt::sync::Mutex;
use crate::store::dispatch::overloaded_error;
use crate::time::Moment;

const MIN_CONCURRENCY: usize = 32;
/// Half of an attempt's shortest timeout.
const MAX_ACQUISITION_QUEUE_TIME: Duration = Duration::from_millis(500);

/// Releases have their own queue, so that they never wait behind acquisitions. Renewals are never queued here.
pub(super) struct Admission {
    pub(super) acquisitions: AdmissionQueue,
    pub(super) releases: AdmissionQueue,
}

impl Admission {
    pub(super) fn new(max_concurrency: usize) -> Self {
        let queue = |queue_time| AdmissionQueue::new(max_concurrency.max(1), queue_time);
        // An acquisition that is rejected unsent is retried with a new timeout. One that is admitted too late for a
        // distant store fails. A release is not retried for its caller, so it waits as long as it can.
        Self {
            acquisitions: queue(|timeout| (timeout / 3).min(MAX_ACQUISITION_QUEUE_TIME)),
            releases: queue(|timeout| timeout),
        }
    }
}

/// Admits operations in arrival order. The limit doubles each round trip while they stay fast.
pub(super) struct AdmissionQueue {
    state: Mutex<State>,
    max_concurrency: usize,
    /// How much of its caller's queue timeout an operation may wait.
    queue_time: fn(Duration) -> Duration,
    fork_guard: ForkGuard,
}

struct State {
    limit: usize,
    last_id: u64,
    /// When each running operation was admitted.
    running: BTreeMap<u64, Moment>,
    /// The deadline of each waiting operation, and how to wake it.
    waiting: BTreeMap<u64, (Moment, Arc<Notify>)>,
    /// The duration of the fastest operation so far, per key.
    base_latency: Option<Duration>,
}

#[derive(Clone, Copy)]
struct LatencyBudget {
    target: Duration,
    /// At least one. They are acquired one by one.
    keys: u32,
}

/// An operation's entry in the queue, and then its right to run.
struct Slot<'a> {
    queue: &'a AdmissionQueue,
    id: u64,
}

impl AdmissionQueue {
    fn new(max_concurrency: usize, queue_time: fn(Duration) -> Duration) -> Self {
        let state = State {
            limit: MIN_CONCURRENCY.min(max_concurrency),
            last_id: 0,
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
            base_latency: None,
        };
        Self { state: Mutex::new(state), max_concurrency, queue_time, fork_guard: ForkGuard::new() }
    }

    /// Runs `operation`, on `keys` leases of `ttl`, once there is room. Rejects it unsent after its queue time.
    pub(super) async fn run<T>(
        &self,
        ttl: Duration,
        keys: usize,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        // The parent's operations never end in a forked child, and one of them may hold the mutex.
        if self.fork_guard.is_forked() {
            return operation.await;
        }
        // A quarter of an attempt's timeout.
        let target = (ttl / 24).clamp(Duration::from_millis(250), Duration::from_millis(1250));
        let budget = LatencyBudget { target, keys: keys.try_into().unwrap_or(u32::MAX) };
        let _slot = self.wait_for_slot(budget).await?;
        let started = Moment::now();
        let response = operation.await;
        self.adjust_limit(response.is_ok().then(|| Moment::now().since(started)), budget);
        response
    }

    async fn wait_for_slot(&self, budget: LatencyBudget) -> Result<Slot<'_>, StoreError> {
        let deadline = queue_timeout::current()
            .map_or(Moment::NEVER, |timeout| Moment::now() + (self.queue_time)(timeout));
        let notify = Arc::new(Notify::new());
        let slot = Slot { queue: self, id: self.state.lock().enqueue(deadline, &notify) };
        loop {
            let now = Moment::now();
            let Some(check_at) = self.state.lock().next_check_if_waiting(slot.id, now, budget) else {
                return Ok(slot);
            };
            if deadline <= now {
                return Err(overloaded_error().with_retry_after(Duration::ZERO).for_whole_acquire_many());
            }
            let keeper = Keeper::get_or_start().map_err(StoreError::refused)?;
            wait_for_either(pin!(keeper.sleep_until(check_at.min(deadline))), pin!(notify.notified())).await;
        }
    }

    /// `latency` is `None` for an operation that has failed.
    fn adjust_limit(&self, latency: Option<Duration>, budget: LatencyBudget) {
        let mut state = self.state.lock();
        state.base_latency =
            state.base_latency.into_iter().chain(latency.map(|latency| latency / budget.keys)).min();
        let limit = if latency.is_some_and(|latency| latency <= state.acceptable_latency(budget)) {
            state.limit + usize::from(!state.waiting.is_empty())
        } else {
            state.limit - 1
        };
        state.limit = limit.max(MIN_CONCURRENCY).min(self.max_concurrency);
    }
}

impl State {
    fn enqueue(&mut self, deadline: Moment, notify: &Arc<Notify>) -> u64 {
        self.last_id += 1;
        self.waiting.insert(self.last_id, (deadline, Arc::clone(notify)));
        self.last_id
    }

    /// A distant store is slow without being overloaded. Its fastest operation may have needed half as many requests.
    fn acceptable_latency(&self, budget: LatencyBudget) -> Duration {
        budget.target.max(self.base_latency.unwrap_or_default() * 3 * budget.keys)
    }

    /// Takes the slots of overdue operations. Returns when the next is overdue, or `None` if operation `id` may run.
    fn next_check_if_waiting(&mut self, id: u64, now: Moment, budget: LatencyBudget) -> Option<Moment> {
        let slot_timeout = self.acceptable_latency(budget) * 2;
        while let Some(oldest) =
            self.running.first_entry().filter(|oldest| *oldest.get() + slot_timeout <= now)
        {
            oldest.remove();
        }
        self.admit(now);
        let oldest = self.running.values().next().unwrap_or(&now);
        self.waiting.contains_key(&id).then(|| *oldest + slot_timeout)
    }

    fn admit(&mut self, now: Moment) {
        while self.running.len() < self.limit
            && let Some((id, (deadline, notify))) = self.waiting.pop_first()
        {
            // An operation that is still here long after its deadline is not being polled, so it needs no slot.
            if now < deadline + Duration::from_secs(1) {
                self.running.insert(id, now);
            }
            notify.notify_one();
        }
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        if !self.queue.fork_guard.is_forked() {
            let mut state = self.queue.state.lock();
            state.waiting.remove(&self.id);
            state.running.remove(&self.id);
            state.admit(Moment::now());
        }
    }
}
