//! Request queues for custom cells. Without them, a burst of calls shares the store so evenly that all of them time out.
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
use crate::rt::caller::Caller;
use crate::rt::env::Env;
use crate::rt::future::wait_for_either;
use crate::rt::sync::Mutex;
use crate::store::dispatch::overloaded_error;
use crate::time::Moment;
use crate::timeouts::{MIN_ATTEMPT_TIMEOUT, max_attempt_timeout};

const MIN_CONCURRENCY: usize = 32;
const MAX_ACQUISITION_QUEUE_TIME: Duration =
    MIN_ATTEMPT_TIMEOUT.checked_div(2).expect("the divisor is not zero");

/// Releases have their own queue, so that they never wait behind acquisitions. Renewals are never queued here.
pub(super) struct RequestQueues {
    pub(super) acquisitions: RequestQueue,
    pub(super) releases: RequestQueue,
}

impl RequestQueues {
    pub(super) fn new(max_concurrency: usize, env: &Env) -> Self {
        let queue = |queue_time| RequestQueue::new(max_concurrency.max(1), queue_time, Arc::clone(env));
        // An acquisition that is rejected unsent is retried with a new timeout. One that is admitted too late for a
        // distant store fails. A release is not retried for its caller, so it waits as long as it can.
        Self {
            acquisitions: queue(|timeout| (timeout / 3).min(MAX_ACQUISITION_QUEUE_TIME)),
            releases: queue(|timeout| timeout),
        }
    }
}

/// Admits operations in arrival order. The limit doubles each round trip while that does not slow them down.
pub(super) struct RequestQueue {
    state: Mutex<State>,
    max_concurrency: usize,
    /// How much of its caller's queue timeout an operation may wait.
    queue_time: fn(Duration) -> Duration,
    env: Env,
}

struct State {
    limit: usize,
    last_id: u64,
    /// When each running operation was admitted.
    running: BTreeMap<u64, Moment>,
    /// The deadline of each waiting operation, and how to wake it.
    waiting: BTreeMap<u64, (Moment, Arc<Notify>)>,
    /// A moving average of the latency per key at the minimum concurrency, which no lower limit could improve.
    base_latency: Option<Duration>,
}

#[derive(Clone, Copy)]
struct LatencyBudget {
    target: Duration,
    /// At least one. They are acquired one by one.
    keys: u32,
}

/// The conditions under which an operation was sent.
#[derive(Clone, Copy)]
struct OperationStart {
    at: Moment,
    budget: LatencyBudget,
    concurrency: usize,
}

/// An operation's entry in the queue, and then its right to run.
struct Slot<'a> {
    queue: &'a RequestQueue,
    id: u64,
    unfinished: Option<OperationStart>,
}

impl RequestQueue {
    fn new(max_concurrency: usize, queue_time: fn(Duration) -> Duration, env: Env) -> Self {
        let state = State {
            limit: MIN_CONCURRENCY.min(max_concurrency),
            last_id: 0,
            running: BTreeMap::new(),
            waiting: BTreeMap::new(),
            base_latency: None,
        };
        Self { state: Mutex::new(state), max_concurrency, queue_time, env }
    }

    /// Runs `operation`, on `keys` leases of `ttl`, once there is room. Rejects it unsent after its queue time.
    pub(super) async fn run<T>(
        &self,
        ttl: Duration,
        keys: usize,
        operation: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        // The parent's operations never end in a forked child, and one of them may hold the mutex.
        if self.env.is_forked() {
            return operation.await;
        }
        let target = max_attempt_timeout(ttl) / 4;
        let budget = LatencyBudget { target, keys: keys.try_into().unwrap_or(u32::MAX) };
        let mut slot = self.wait_for_slot(budget).await?;
        let start =
            OperationStart { at: self.env.now(), budget, concurrency: self.state.lock().running.len() };
        slot.unfinished = Some(start);
        let response = operation.await;
        slot.unfinished = None;
        self.adjust_limit(start, response.is_ok());
        response
    }

    async fn wait_for_slot(&self, budget: LatencyBudget) -> Result<Slot<'_>, StoreError> {
        let deadline = Caller::current()
            .queue_timeout
            .map_or(Moment::NEVER, |timeout| self.env.now() + (self.queue_time)(timeout));
        let notify = Arc::new(Notify::new());
        let slot = Slot { queue: self, id: self.state.lock().enqueue(deadline, &notify), unfinished: None };
        loop {
            let now = self.env.now();
            let Some(check_at) = self.state.lock().next_check_if_waiting(slot.id, now, budget) else {
                return Ok(slot);
            };
            if deadline <= now {
                return Err(overloaded_error().with_retry_after(Duration::ZERO).for_all_keys());
            }
            self.env.start_executor().map_err(StoreError::refused)?;
            wait_for_either(self.env.sleep_until(check_at.min(deadline)), pin!(notify.notified())).await;
        }
    }

    fn adjust_limit(&self, start: OperationStart, has_succeeded: bool) {
        let (latency, budget) = (self.env.now().since(start.at), start.budget);
        let mut state = self.state.lock();
        if has_succeeded && start.concurrency <= MIN_CONCURRENCY {
            let sample = latency / budget.keys;
            state.base_latency = Some(state.base_latency.map_or(sample, |base| (base * 3 + sample) / 4));
        }
        let limit = if has_succeeded && latency <= state.acceptable_latency(budget) {
            // Grow up to what the server would finish in time at this throughput. Doing so before anyone waits lets a
            // steady load continue when the latency rises.
            let time = budget.target * if state.waiting.is_empty() { 2 } else { 3 };
            let growth_percent = (100 * time.as_micros() / latency.as_micros().max(1)).max(125);
            state.limit
                + usize::from(100 * (state.limit as u128) < growth_percent * start.concurrency as u128)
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

    /// A store may be slow without being overloaded.
    fn acceptable_latency(&self, budget: LatencyBudget) -> Duration {
        budget.target.max(self.base_latency.unwrap_or_default() * budget.keys * 3 / 2)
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
        if !self.queue.env.is_forked() {
            let now = self.queue.env.now();
            // A caller that gives up this late has probably timed out.
            if let Some(start) = self.unfinished.filter(|start| now > start.at + start.budget.target * 3) {
                self.queue.adjust_limit(start, false);
            }
            let mut state = self.queue.state.lock();
            state.waiting.remove(&self.id);
            state.running.remove(&self.id);
            state.admit(now);
        }
    }
}
