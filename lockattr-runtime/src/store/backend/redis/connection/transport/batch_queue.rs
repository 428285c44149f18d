//! The bounded queue of requests that wait to be sent in a batch.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redis::{RedisError, Value};
use tokio::sync::oneshot;

use crate::error::StoreError;
use crate::lease::{Holder, Lease, Owner, Waiting};
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec::{self, LeaseArgs};
use crate::store::dispatch;

/// The maximum number of requests in one batch. It is small because the server does nothing else while it runs a batch.
pub(super) const MAX_BATCH_SIZE: usize = 32;
/// The maximum number of queued requests; further ones are rejected. Renewals are never batched, so they are not
/// affected.
const MAX_WAITING: usize = 262_144;
/// A queued release is normally sent even if its caller has stopped waiting. Once the queue is this long, such releases
/// are dropped instead, and the locker retries them.
const MAX_ABANDONED: usize = 16_384;

/// The requests that wait to be sent over one connection.
#[derive(Default)]
pub(super) struct BatchQueue(Mutex<BatchState>);

#[derive(Default)]
pub(super) struct BatchState {
    pub(super) waiting: VecDeque<BatchItem>,
    /// How many tasks are sending batches from this queue. Each has one batch in flight at a time.
    pub(super) senders: usize,
}

#[derive(Clone, Copy)]
pub(crate) enum BatchOp {
    /// An acquisition, with the parameters for joining the key's queue if the caller wants to wait there.
    Acquire(Option<Waiting>),
    /// A release, with the lease's minimum hold if it has one.
    Release(Option<Duration>),
}

/// The operation and parameters by which a batch's requests are sorted and grouped. `batch.lua` handles each group in
/// one loop.
///
/// Releases sort last. They write even if the server's memory is full, and after a script's first write Redis no longer
/// rejects its further writes, so later acquisitions would bypass the memory limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BatchSection {
    Acquire { ttl: u64, args: LeaseArgs },
    Release { min_hold: u64 },
}

pub(super) struct BatchItem {
    pub(super) section: BatchSection,
    pub(super) key: Arc<str>,
    pub(super) owner: Owner,
    pub(super) holder: Arc<Holder>,
    pub(super) waiting: Option<Waiting>,
    /// Receives `None` if the request has to be sent alone.
    pub(super) responder: Responder,
}

type Responder = oneshot::Sender<Result<Option<Value>, RedisError>>;

impl BatchItem {
    pub(super) fn new(lease: &Lease, operation: BatchOp, responder: Responder) -> Self {
        let (group, waiting) = match operation {
            BatchOp::Acquire(waiting) => (
                BatchSection::Acquire { ttl: codec::micros(lease.ttl), args: codec::lease_args(lease) },
                waiting,
            ),
            BatchOp::Release(keep) => {
                (BatchSection::Release { min_hold: keep.map_or(0, codec::micros_ceil) }, None)
            }
        };
        let (key, holder) = (Arc::clone(&lease.key), Arc::clone(&lease.holder));
        Self { section: group, key, owner: lease.owner, holder, waiting, responder }
    }

    pub(super) fn is_release(&self) -> bool {
        matches!(self.section, BatchSection::Release { .. })
    }

    fn is_wanted(&self) -> bool {
        self.is_release() || !self.responder.is_closed()
    }
}

impl BatchState {
    /// Queues a request, or rejects it if the queue is full. Before the buffer grows, cancelled requests are removed,
    /// so that retries do not pile up while the server stalls.
    pub(super) fn push(&mut self, request: BatchItem) -> Result<(), StoreError> {
        if self.waiting.len() == self.waiting.capacity() {
            self.waiting.retain(BatchItem::is_wanted);
            if self.waiting.len() >= MAX_ABANDONED {
                self.waiting.retain(|request| !request.responder.is_closed());
            }
            self.waiting.reserve(self.waiting.len());
        }
        if self.waiting.len() >= MAX_WAITING {
            return Err(dispatch::overloaded_error());
        }
        self.waiting.push_back(request);
        Ok(())
    }

    pub(super) fn next_batch(&mut self) -> Vec<BatchItem> {
        let mut batch = Vec::with_capacity(self.waiting.len().min(MAX_BATCH_SIZE));
        batch.extend(
            std::iter::from_fn(|| self.waiting.pop_front()).filter(BatchItem::is_wanted).take(MAX_BATCH_SIZE),
        );
        batch
    }
}

impl BatchQueue {
    pub(super) fn lock(&self) -> MutexGuard<'_, BatchState> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the caller's end of the request, if it was accepted.
    fn push(queue: &mut BatchState, operation: BatchOp) -> Option<impl Sized + use<>> {
        let (responder, caller) = oneshot::channel();
        queue
            .push(BatchItem::new(&Lease::new("k", Owner::random(), Duration::ZERO), operation, responder))
            .ok()
            .map(|()| caller)
    }

    #[test]
    fn abandoned_releases_do_not_pile_up() {
        let mut queue = BatchState::default();
        assert!((0..4 * MAX_ABANDONED).all(|_| push(&mut queue, BatchOp::Release(None)).is_some()));
        assert!(queue.waiting.len() <= 2 * MAX_ABANDONED);
    }

    #[test]
    fn a_full_queue_rejects_the_excess() {
        let mut queue = BatchState::default();
        let callers: Vec<_> =
            (0..=MAX_WAITING).filter_map(|_| push(&mut queue, BatchOp::Acquire(None))).collect();
        assert_eq!(callers.len(), MAX_WAITING);
        assert!(push(&mut queue, BatchOp::Release(None)).is_none());
    }
}
