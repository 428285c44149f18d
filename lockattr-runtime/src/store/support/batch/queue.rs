//! The queue for one kind of request, and the task that drains it in batches.
//!
//! No request waits for a batch to fill: requests gather while the previous batch is in flight.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::{AppliedRequest, BatchBackend, BatchKind};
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

/// The result of one request in a batch. `Ok(None)` means that the batch skipped the request, which must then be sent
/// individually.
pub(super) type RequestOutcome = Result<Option<AppliedRequest>, StoreError>;
type Responder = oneshot::Sender<RequestOutcome>;

fn interrupted_error() -> StoreError {
    StoreError::unknown("the task that sent the request has ended without a response")
}

#[derive(Default)]
pub(super) struct BatchQueue(Mutex<State>);

#[derive(Default)]
struct State {
    /// The queued requests, by the sequence number of their operation. So an operation on several keys has the same
    /// position in the queue for each of its keys.
    requests: BTreeMap<u64, (Lease, CallerCancellation, Responder)>,
    is_draining: bool,
}

impl BatchQueue {
    pub(super) async fn enqueue_and_wait(
        self: &Arc<Self>,
        store: &impl BatchBackend,
        kind: BatchKind,
        lease: Lease,
    ) -> RequestOutcome {
        let (responder, mut outcome) = oneshot::channel();
        let id = dispatch::current_sequence_number();
        let was_draining = {
            let mut state = self.0.lock();
            state.requests.insert(id, (lease, CallerCancellation::current(), responder));
            std::mem::replace(&mut state.is_draining, true)
        };
        if !was_draining {
            tokio::spawn(Arc::clone(self).send_batches_until_empty(store.clone(), kind));
        }
        match dispatch::wait_unless_cancelled_or_timed_out(&mut outcome).await {
            Ok(outcome) => return outcome.map_err(|_| interrupted_error())?,
            Err(error) if self.0.lock().requests.remove(&id).is_some() => return Err(error),
            Err(_) => {}
        }
        outcome.await.map_err(|_| interrupted_error())?
    }

    async fn send_batches_until_empty<B: BatchBackend>(self: Arc<Self>, store: B, kind: BatchKind) {
        while self.keep_draining_unless_empty() {
            let batch = Arc::new(Batch {
                kind,
                capacity: B::MAX_BATCH_SIZE,
                queue: Arc::clone(&self),
                leases: OnceLock::new(),
                responders: Mutex::default(),
                filled_signal: Notify::new(),
            });
            let sending = tokio::spawn(Arc::clone(&batch).send_and_respond(store.clone()));
            let is_filled = timeout(MAX_WAIT_FOR_CONNECTION, batch.filled_signal.notified()).await.is_ok();
            if is_filled && self.0.lock().requests.len() < B::MAX_BATCH_SIZE {
                timeout(MAX_WAIT_FOR_RESPONSE, sending).await.ok();
            }
        }
    }

    fn keep_draining_unless_empty(&self) -> bool {
        let mut state = self.0.lock();
        state.is_draining = !state.requests.is_empty();
        state.is_draining
    }
}

/// Requests of one kind that are sent together.
pub(crate) struct Batch {
    pub(crate) kind: BatchKind,
    capacity: usize,
    queue: Arc<BatchQueue>,
    leases: OnceLock<Vec<Lease>>,
    /// Each request's reply channel, in arrival order, with the request's index in `leases`. A second request for the
    /// same key has no index, and is reported as skipped.
    responders: Mutex<Vec<(Option<usize>, Responder)>>,
    filled_signal: Notify,
}

impl Batch {
    /// The dispatcher priority of the whole batch. The owner in a priority only orders one owner's requests, and the
    /// batched requests have already been ordered, so a random owner is used.
    fn priority(&self) -> Priority {
        match self.kind {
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
        self.leases.get_or_init(|| {
            let (mut state, mut replies) = (self.queue.0.lock(), self.responders.lock());
            let mut by_key = BTreeMap::new();
            while by_key.len() < self.capacity
                && let Some((_, (lease, caller, responder))) = state.requests.pop_first()
            {
                if let Err(cancelled) = caller.fail_if_cancelled() {
                    responder.send(Err(cancelled)).ok();
                } else {
                    by_key.entry(Arc::clone(&lease.key)).or_insert((replies.len(), lease));
                    replies.push((None, responder));
                }
            }
            for (index, (arrival, _)) in by_key.values().enumerate() {
                replies[*arrival].0 = Some(index);
            }
            self.filled_signal.notify_one();
            by_key.into_values().map(|(_, lease)| lease).collect()
        })
    }

    async fn send_and_respond<B: BatchBackend>(self: Arc<Self>, store: B) {
        let response = self.priority().scope(store.send(Arc::clone(&self))).await.map(BTreeMap::from_iter);
        // If connecting failed, the batch has not taken any requests from the queue yet. Take them now, so that they
        // get the error.
        self.get_or_take_leases();
        for (index, responder) in self.responders.lock().drain(..) {
            let outcome = match (index, &response) {
                (None, _) => Ok(None),
                (Some(index), Ok(applied)) => Ok(applied.get(&index).copied()),
                (Some(_), Err(error)) => Err(B::copy_error(error)),
            };
            responder.send(outcome).ok();
        }
    }
}
