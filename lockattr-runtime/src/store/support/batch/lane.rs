//! The queue for one kind of request, and the task that drains it in batches.
//!
//! No request waits for a batch to fill: requests gather while the previous batch is in flight.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::{Applied, Backend, Verb};
use crate::error::StoreError;
use crate::lease::{Lease, Owner};
use crate::rt::sync::Mutex;
use crate::store::dispatch::{self, Caller, Priority};

/// How long a batch in flight delays the next. Below the jitter that renewal flow control tolerates.
const RESPONSE_PATIENCE: Duration = Duration::from_millis(20);
/// How long a batch that has no connection yet delays the next, which may get another connection sooner.
const CONNECTION_PATIENCE: Duration = Duration::from_millis(250);

/// `None` if the batch has skipped the request.
pub(super) type Outcome = Result<Option<Applied>, StoreError>;
type Reply = oneshot::Sender<Outcome>;

fn interrupted() -> StoreError {
    StoreError::unknown("the task that sent the request has ended without a response")
}

#[derive(Default)]
pub(super) struct Lane(Mutex<State>);

#[derive(Default)]
struct State {
    /// Ordered by when each request's operation arrived, so that a multi-key operation keeps its position for every
    /// key.
    queue: BTreeMap<u64, (Lease, Caller, Reply)>,
    is_draining: bool,
}

impl Lane {
    pub(super) async fn request(self: &Arc<Self>, store: &impl Backend, kind: Verb, lease: Lease) -> Outcome {
        let (responder, mut outcome) = oneshot::channel();
        let id = dispatch::sequence();
        let was_draining = {
            let mut state = self.0.lock();
            state.queue.insert(id, (lease, Caller::current(), responder));
            std::mem::replace(&mut state.is_draining, true)
        };
        if !was_draining {
            tokio::spawn(Arc::clone(self).drain(store.clone(), kind));
        }
        match dispatch::wait_in_queue(&mut outcome).await {
            Ok(outcome) => return outcome.map_err(|_| interrupted())?,
            Err(error) if self.0.lock().queue.remove(&id).is_some() => return Err(error),
            Err(_) => {}
        }
        outcome.await.map_err(|_| interrupted())?
    }

    async fn drain<B: Backend>(self: Arc<Self>, store: B, kind: Verb) {
        while self.keeps_draining() {
            let batch = Arc::new(Batch {
                verb: kind,
                capacity: B::MAX_SIZE,
                lane: Arc::clone(&self),
                leases: OnceLock::new(),
                replies: Mutex::default(),
                filled: Notify::new(),
            });
            let sending = tokio::spawn(Arc::clone(&batch).send(store.clone()));
            let is_filled = timeout(CONNECTION_PATIENCE, batch.filled.notified()).await.is_ok();
            if is_filled && self.0.lock().queue.len() < B::MAX_SIZE {
                timeout(RESPONSE_PATIENCE, sending).await.ok();
            }
        }
    }

    fn keeps_draining(&self) -> bool {
        let mut state = self.0.lock();
        state.is_draining = !state.queue.is_empty();
        state.is_draining
    }
}

/// Requests of one kind that are sent together.
pub(crate) struct Batch {
    pub(crate) verb: Verb,
    capacity: usize,
    lane: Arc<Lane>,
    leases: OnceLock<Vec<Lease>>,
    /// In arrival order, each with its index in `leases`. A repeated key has none, and counts as skipped.
    replies: Mutex<Vec<(Option<usize>, Reply)>>,
    filled: Notify,
}

impl Batch {
    /// The priority of the whole batch. Its requests are already ordered per owner, so the batch uses a random owner.
    fn priority(&self) -> Priority {
        match self.verb {
            Verb::Acquire => Priority::Acquisition(Owner::random()),
            Verb::Renew => Priority::Renewal,
            Verb::Release => Priority::Release(Owner::random()),
        }
    }

    /// The requests, possibly none. Keys are distinct and sorted, so that all batches lock rows in the same order.
    ///
    /// The first call takes them from the queue, after which they cannot be cancelled: get a connection first.
    pub(crate) fn leases(&self) -> &[Lease] {
        self.leases.get_or_init(|| {
            let (mut state, mut replies) = (self.lane.0.lock(), self.replies.lock());
            let mut by_key = BTreeMap::new();
            while by_key.len() < self.capacity
                && let Some((_, (lease, caller, responder))) = state.queue.pop_first()
            {
                if let Err(cancelled) = caller.check() {
                    responder.send(Err(cancelled)).ok();
                } else {
                    by_key.entry(Arc::clone(&lease.key)).or_insert((replies.len(), lease));
                    replies.push((None, responder));
                }
            }
            for (index, (arrival, _)) in by_key.values().enumerate() {
                replies[*arrival].0 = Some(index);
            }
            self.filled.notify_one();
            by_key.into_values().map(|(_, lease)| lease).collect()
        })
    }

    async fn send<B: Backend>(self: Arc<Self>, store: B) {
        let response = self.priority().scope(store.send(Arc::clone(&self))).await.map(BTreeMap::from_iter);
        // If there was no connection, the requests that waited for it get the error.
        self.leases();
        for (index, responder) in self.replies.lock().drain(..) {
            let outcome = match (index, &response) {
                (None, _) => Ok(None),
                (Some(index), Ok(applied)) => Ok(applied.get(&index).copied()),
                (Some(_), Err(error)) => Err(B::copy_error(error)),
            };
            responder.send(outcome).ok();
        }
    }
}
