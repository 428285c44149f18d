//! The bounded queue of requests that wait to be sent in a batch.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redis::{RedisError, Value};
use tokio::sync::oneshot;

use crate::error::StoreError;
use crate::lease::{Holder, Lease, Owner, Waiting};
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec::{self, LeaseOptionArgs};
use crate::store::dispatch;

/// The maximum number of requests in one batch. It is small because the server does nothing else while it runs a batch.
pub(super) const MAX_BATCH_SIZE: usize = 32;
/// The maximum number of queued requests; further ones are rejected. Renewals are never batched, so they are not
/// affected.
const MAX_QUEUED_REQUESTS: usize = 262_144;
/// A queued release is normally sent even if its caller has stopped waiting. Once the queue is this long, such releases
/// are dropped instead, and the locker retries them.
const QUEUE_LEN_TO_DROP_ABANDONED_RELEASES: usize = 16_384;

/// The requests that wait to be sent over one connection.
#[derive(Default)]
pub(super) struct ScriptQueue(Mutex<ScriptQueueState>);

#[derive(Default)]
pub(super) struct ScriptQueueState {
    pub(super) queued_requests: VecDeque<QueuedRequest>,
    /// How many tasks are sending batches from this queue. Each has one batch in flight at a time.
    pub(super) sender_task_count: usize,
    last_sequence: u64,
}

#[derive(Clone, Copy)]
pub(crate) enum ScriptOp {
    /// An acquisition, with the parameters for joining the key's queue if the caller wants to wait there.
    Acquire(Option<Waiting>),
    /// A release, with the lease's minimum hold if it has one.
    Release { keep: Option<Duration>, is_transient: bool },
}

/// The operation and parameters by which a batch's requests are sorted and grouped. `batch.lua` handles each group in
/// one loop.
///
/// Releases sort last. They write even if the server's memory is full, and after a script's first write Redis no longer
/// rejects its further writes, so later acquisitions would bypass the memory limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BatchGroupKey {
    Acquire { ttl: u64, args: LeaseOptionArgs },
    Release { min_hold: u64, outcome_prefix: &'static str, is_transient: bool },
}

pub(super) struct QueuedRequest {
    pub(super) group_key: BatchGroupKey,
    pub(super) key: Arc<str>,
    pub(super) owner: Owner,
    pub(super) holder: Arc<Holder>,
    pub(super) waiting: Option<Waiting>,
    /// Receives `None` if the request has to be sent alone.
    pub(super) responder: ResponseSender,
    /// The position in arrival order, which the queue assigns.
    sequence: u64,
    is_cancelled: bool,
}

type ResponseSender = oneshot::Sender<Result<Option<Value>, RedisError>>;

impl QueuedRequest {
    pub(super) fn new(lease: &Lease, operation: ScriptOp, responder: ResponseSender) -> Self {
        let (group, waiting) = match operation {
            ScriptOp::Acquire(waiting) => (
                BatchGroupKey::Acquire {
                    ttl: codec::saturating_micros(lease.ttl),
                    args: codec::lease_option_args(lease),
                },
                waiting,
            ),
            ScriptOp::Release { keep, is_transient } => {
                let min_hold = keep.map_or(0, codec::micros_ceil);
                (
                    BatchGroupKey::Release {
                        min_hold,
                        outcome_prefix: codec::outcome_prefix(lease),
                        is_transient,
                    },
                    None,
                )
            }
        };
        let (key, holder) = (Arc::clone(&lease.key), Arc::clone(&lease.holder));
        Self {
            group_key: group,
            key,
            owner: lease.owner,
            holder,
            waiting,
            responder,
            sequence: 0,
            is_cancelled: false,
        }
    }

    pub(super) fn is_release(&self) -> bool {
        matches!(self.group_key, BatchGroupKey::Release { .. })
    }

    fn should_still_be_sent(&self) -> bool {
        self.is_release() || !(self.is_cancelled || self.responder.is_closed())
    }
}

impl ScriptQueueState {
    /// Queues a request and returns its sequence number, or rejects it if the queue is full. Before the buffer grows,
    /// cancelled requests are removed, so that retries do not pile up while the server stalls.
    pub(super) fn push_and_assign_sequence(&mut self, request: QueuedRequest) -> Result<u64, StoreError> {
        if self.queued_requests.len() == self.queued_requests.capacity() {
            self.queued_requests.retain(QueuedRequest::should_still_be_sent);
            if self.queued_requests.len() >= QUEUE_LEN_TO_DROP_ABANDONED_RELEASES {
                self.queued_requests.retain(|request| !request.responder.is_closed());
            }
            self.queued_requests.reserve(self.queued_requests.len());
        }
        if self.queued_requests.len() >= MAX_QUEUED_REQUESTS {
            return Err(dispatch::overloaded_error());
        }
        self.last_sequence += 1;
        self.queued_requests.push_back(QueuedRequest { sequence: self.last_sequence, ..request });
        Ok(self.last_sequence)
    }

    /// Keeps the acquisition with this sequence number from being sent. Returns `false` if a batch has taken it.
    pub(super) fn try_cancel(&mut self, sequence: u64) -> bool {
        let Ok(index) = self.queued_requests.binary_search_by_key(&sequence, |request| request.sequence)
        else {
            return false;
        };
        self.queued_requests[index].is_cancelled = true;
        true
    }

    pub(super) fn take_next_batch(&mut self) -> Vec<QueuedRequest> {
        let mut batch = Vec::with_capacity(self.queued_requests.len().min(MAX_BATCH_SIZE));
        batch.extend(
            std::iter::from_fn(|| self.queued_requests.pop_front())
                .filter(QueuedRequest::should_still_be_sent)
                .take(MAX_BATCH_SIZE),
        );
        batch
    }
}

impl ScriptQueue {
    pub(super) fn lock(&self) -> MutexGuard<'_, ScriptQueueState> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASE: ScriptOp = ScriptOp::Release { keep: None, is_transient: false };

    /// Returns the caller's end of the request, if it was accepted.
    fn push(queue: &mut ScriptQueueState, operation: ScriptOp) -> Option<impl Sized + use<>> {
        let (responder, caller) = oneshot::channel();
        queue
            .push_and_assign_sequence(QueuedRequest::new(
                &Lease::new("k", Owner::random(), Duration::ZERO),
                operation,
                responder,
            ))
            .ok()
            .map(|_| caller)
    }

    #[test]
    fn abandoned_releases_do_not_pile_up() {
        let mut queue = ScriptQueueState::default();
        assert!((0..4 * QUEUE_LEN_TO_DROP_ABANDONED_RELEASES).all(|_| push(&mut queue, RELEASE).is_some()));
        assert!(queue.queued_requests.len() <= 2 * QUEUE_LEN_TO_DROP_ABANDONED_RELEASES);
    }

    #[test]
    fn an_acquisition_can_be_cancelled_until_a_batch_takes_it() {
        let mut queue = ScriptQueueState::default();
        let _callers = [(); 3].map(|()| push(&mut queue, ScriptOp::Acquire(None)));
        assert!(queue.try_cancel(2));
        let sent: Vec<_> = queue.take_next_batch().iter().map(|request| request.sequence).collect();
        assert_eq!(sent, [1, 3]);
        assert!(!queue.try_cancel(3));
    }

    #[test]
    fn a_full_queue_rejects_the_excess() {
        let mut queue = ScriptQueueState::default();
        let callers: Vec<_> =
            (0..=MAX_QUEUED_REQUESTS).filter_map(|_| push(&mut queue, ScriptOp::Acquire(None))).collect();
        assert_eq!(callers.len(), MAX_QUEUED_REQUESTS);
        assert!(push(&mut queue, RELEASE).is_none());
    }
}
