//! The queue for one kind of request, and the task that drains it in batches.
//!
//! No request waits for a batch to fill: requests gather while the previous batch is in flight.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use super::{AppliedRequest, BatchBackend, BatchKind, BatchOp};
use crate::error::StoreError;
use crate::lease::{Lease, Owner};
use crate::rt::sync::Mutex;
use crate::store::dispatch::{self, CallerCancellation, Priority};

/// How long the next batch waits for the response to the previous one. This is less than the jitter that the flow
/// control of renewals tolerates.
const MAX_WAIT_FOR_RESPONSE: Duration = Duration::from_millis(20);
/// How long the next batch waits for the previous one to get a connection. After that it starts anyway, since it may
/// get another connection sooner.
const MAX_WAIT_FOR_CONNECTION: Duration = Duration::from_millis(250);
/// How long a batch should take at most. A server works through a batch one key at a time, and no request gets its
/// response before the last. On a slow server, a full batch would outlast the timeouts of all its callers.
const TARGET_BATCH_DURATION: Duration = Duration::from_millis(500);
/// Batches of acquisitions that take longer than this get smaller, even if requests must then stay queued. Otherwise,
/// with enough callers, every grant would come too late. Renewals need no such limit, because the locker has its own.
const MAX_ACQUISITION_DURATION: Duration = Duration::from_secs(2);
/// Keeps batching alive on a server that exceeds [`MAX_ACQUISITION_DURATION`] even for one key.
const MIN_OVERLOAD_LIMIT: usize = 8;

/// The result of one request in a batch, for each of its keys. It is empty if the batch skipped the request, which must
/// then be sent individually.
pub(super) type RequestOutcome = Result<Vec<AppliedRequest>, StoreError>;
type Responder = oneshot::Sender<RequestOutcome>;

fn interrupted_error() -> StoreError {
    StoreError::unknown("the task that sent the request has ended without a response")
}

pub(super) struct BatchQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// The queued requests, by the sequence number of their operation. So an operation on several keys has the same
    /// position in the queue for each of its keys.
    requests: BTreeMap<u64, (Vec<Lease>, CallerCancellation, Responder)>,
    is_draining: bool,
    connection_count: usize,
    requests_in_flight: usize,
    /// How many requests fit into [`TARGET_BATCH_DURATION`] at the speed of the last batch.
    measured_capacity: usize,
    /// How many requests fit into [`MAX_ACQUISITION_DURATION`]. `None` until a batch of acquisitions has taken longer.
    overload_limit: Option<usize>,
}

impl State {
    /// How many requests the next batch may take.
    fn batch_capacity(&self, max: usize) -> usize {
        // Allow one connection's share of the requests even if that takes longer than the target. If batches are slow
        // whatever their size, as on a distant server, smaller ones would only wait for each other.
        let share = (self.requests.len() + self.requests_in_flight).div_ceil(self.connection_count);
        self.measured_capacity.max(share).min(self.overload_limit.unwrap_or(max)).clamp(1, max)
    }

    fn record_speed(&mut self, kind: BatchKind, request_count: usize, elapsed: Duration) {
        let per_request = elapsed.as_nanos().div_ceil(request_count.max(1) as u128).max(1);
        let capacity_in =
            |time: Duration| usize::try_from(time.as_nanos() / per_request).unwrap_or(usize::MAX);
        self.measured_capacity = capacity_in(TARGET_BATCH_DURATION);
        let limit = capacity_in(MAX_ACQUISITION_DURATION).max(MIN_OVERLOAD_LIMIT);
        self.overload_limit = if kind == BatchKind::Acquire && elapsed > MAX_ACQUISITION_DURATION {
            Some(limit)
        } else {
            self.overload_limit.map(|previous| previous.max(limit))
        };
    }
}

impl BatchQueue {
    /// Creates the queue of a store that can send `connection_count` batches at once.
    pub(super) fn new(connection_count: usize) -> Self {
        Self(Mutex::new(State { connection_count, ..State::default() }))
    }

    pub(super) async fn enqueue_and_wait(
        self: &Arc<Self>,
        store: &impl BatchBackend,
        op: BatchOp,
        leases: Vec<Lease>,
    ) -> RequestOutcome {
        let (responder, mut outcome) = oneshot::channel();
        let id = dispatch::current_sequence_number();
        let was_draining = {
            let mut state = self.0.lock();
            state.requests.insert(id, (leases, CallerCancellation::current(), responder));
            std::mem::replace(&mut state.is_draining, true)
        };
        if !was_draining {
            tokio::spawn(Arc::clone(self).send_batches_until_empty(store.clone(), op));
        }
        match dispatch::wait_cancellable(&mut outcome).await {
            Ok(outcome) => return outcome.map_err(|_| interrupted_error())?,
            Err(error) if self.0.lock().requests.remove(&id).is_some() => return Err(error),
            Err(_) => {}
        }
        outcome.await.map_err(|_| interrupted_error())?
    }

    async fn send_batches_until_empty<B: BatchBackend>(self: Arc<Self>, store: B, op: BatchOp) {
        while self.keep_draining_unless_empty() {
            let batch = Arc::new(Batch {
                op,
                max_size: B::MAX_BATCH_SIZE,
                queue: Arc::clone(&self),
                leases: OnceLock::new(),
                filled_at: OnceLock::new(),
                responders: Mutex::default(),
                filled_signal: Notify::new(),
            });
            let sending = tokio::spawn(Arc::clone(&batch).send_and_respond(store.clone()));
            let is_filled = timeout(MAX_WAIT_FOR_CONNECTION, batch.filled_signal.notified()).await.is_ok();
            // Only these are batched to save a round trip, which waiting would lose again.
            let overlaps = matches!(op, BatchOp::Join | BatchOp::Leave) && !store.batcher().is_busy();
            if is_filled && !overlaps && !self.has_full_batch(B::MAX_BATCH_SIZE) {
                timeout(MAX_WAIT_FOR_RESPONSE, sending).await.ok();
            }
        }
    }

    fn has_full_batch(&self, max_size: usize) -> bool {
        let state = self.0.lock();
        state.requests.len() >= state.batch_capacity(max_size)
    }

    fn keep_draining_unless_empty(&self) -> bool {
        let mut state = self.0.lock();
        state.is_draining = !state.requests.is_empty();
        state.is_draining
    }
}

/// Requests of one kind that are sent together.
pub(crate) struct Batch {
    pub(crate) op: BatchOp,
    max_size: usize,
    queue: Arc<BatchQueue>,
    leases: OnceLock<Vec<Lease>>,
    /// When the batch took its requests. Unset if there were none.
    filled_at: OnceLock<Instant>,
    /// Each request's keys and reply channel, in arrival order. A request that shares a key with an earlier one has no
    /// keys here, and is reported as skipped.
    responders: Mutex<Vec<(Vec<Arc<str>>, Responder)>>,
    filled_signal: Notify,
}

impl Batch {
    /// The dispatcher priority of the whole batch. The owner in a priority only orders one owner's requests, and the
    /// batched requests have already been ordered, so a random owner is used.
    fn priority(&self) -> Priority {
        match self.op.kind() {
            BatchKind::Acquire => Priority::Acquisition(Owner::random()),
            BatchKind::Renew => Priority::Renewal,
            BatchKind::Release | BatchKind::ReleaseWithMinHold => Priority::Release(Owner::random()),
        }
    }

    /// The leases of the batch's requests, possibly none. Keys are distinct and sorted, so that all batches lock rows
    /// in the same order.
    ///
    /// The first call removes the requests from the queue, after which they cannot be cancelled. So call this only once
    /// there is a connection to send them on.
    pub(crate) fn get_or_take_leases(&self) -> &[Lease] {
        self.get_or_fill(|state| state.batch_capacity(self.max_size))
    }

    /// Returns the batch's leases. The first call takes them from the queue, from at most `capacity` requests.
    fn get_or_fill(&self, capacity: impl FnOnce(&State) -> usize) -> &[Lease] {
        self.leases.get_or_init(|| {
            let (mut state, mut replies) = (self.queue.0.lock(), self.responders.lock());
            let (capacity, mut by_key) = (capacity(&state), BTreeMap::new());
            let mut request_count = 0;

            while request_count < capacity
                && by_key.len() < self.max_size
                && let Some((_, (mut leases, caller, responder))) = state.requests.pop_first()
            {
                if let Err(cancelled) = caller.fail_if_cancelled() {
                    responder.send(Err(cancelled)).ok();
                } else {
                    if leases.iter().any(|lease| by_key.contains_key(&lease.key)) {
                        leases.clear();
                    } else {
                        request_count += 1;
                    }
                    replies.push((leases.iter().map(|lease| Arc::clone(&lease.key)).collect(), responder));
                    by_key.extend(leases.into_iter().map(|lease| (Arc::clone(&lease.key), lease)));
                    state.requests_in_flight += 1;
                    self.filled_at.get_or_init(Instant::now);
                }
            }

            self.filled_signal.notify_one();
            by_key.into_values().collect()
        })
    }

    async fn send_and_respond<B: BatchBackend>(self: Arc<Self>, store: B) {
        let response = self.priority().scope(store.send(Arc::clone(&self))).await.map(BTreeMap::from_iter);

        // If connecting failed, the batch has not taken any requests from the queue yet. Take them now, so that they
        // get the error.
        let leases = self.get_or_fill(|_| self.max_size);
        let responders = std::mem::take(&mut *self.responders.lock());

        if let Some(elapsed) = self.filled_at.get().map(Instant::elapsed) {
            let mut state = self.queue.0.lock();
            state.requests_in_flight -= responders.len();
            // A quick failure does not show that the server is fast.
            if response.is_ok() || elapsed > TARGET_BATCH_DURATION {
                let sent = responders.iter().filter(|(keys, _)| !keys.is_empty());
                state.record_speed(self.op.kind(), sent.count(), elapsed);
            }
        }

        let applied = |key: &Arc<str>| {
            let index = leases.binary_search_by_key(&key, |lease| &lease.key).ok()?;
            response.as_ref().ok()?.get(&index).copied()
        };
        for (keys, responder) in responders {
            let outcome = match &response {
                Err(error) if !keys.is_empty() => Err(B::duplicate_error(error)),
                _ => Ok(keys.iter().map(applied).collect::<Option<_>>().unwrap_or_default()),
            };
            responder.send(outcome).ok();
        }
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        // Responders are only left if the batch's task panicked or was aborted.
        let unanswered = self.responders.lock().len();
        self.queue.0.lock().requests_in_flight -= unanswered;
    }
}
