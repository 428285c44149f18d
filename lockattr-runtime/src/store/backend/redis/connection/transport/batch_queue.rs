//! The bounded queue of requests that wait to be sent in a batch.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use redis::{RedisError, Value};
use tokio::sync::oneshot;

use crate::error::StoreError;
use crate::lease::{Holder, Lease, Owner, Waiting};
use crate::rt::sync::Mutex;
use crate::store::backend::redis::codec::{self, Rules};
use crate::store::dispatch;

/// The most requests in a message. The server does nothing else meanwhile.
pub(super) const MOST: usize = 32;
/// The most requests in the queue. Renewals are never batched, so this rejects none.
const MAX_WAITING: usize = 262_144;
/// A longer queue also drops the releases whose callers have gone. The locker retries them.
const MAX_ABANDONED: usize = 16_384;

/// The requests that wait to be sent over one connection.
#[derive(Default)]
pub(super) struct BatchQueue(Mutex<Queue>);

#[derive(Default)]
pub(super) struct Queue {
    pub(super) waiting: VecDeque<Request>,
    /// How many tasks are draining the queue, each one message at a time.
    pub(super) senders: usize,
}

#[derive(Clone, Copy)]
pub(crate) enum Operation {
    /// With the parameters for joining the key's queue, if the caller wants to.
    Acquire(Option<Waiting>),
    /// With the minimum hold.
    Release(Option<Duration>),
}

/// What the requests of one loop in `batch.lua` have in common.
///
/// Releases sort last: they write even if memory is full, and after that Redis would let new locks do so, too.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Group {
    Acquire { ttl: u64, rules: Rules },
    Release { keep: u64 },
}

pub(super) struct Request {
    pub(super) group: Group,
    pub(super) key: Arc<str>,
    pub(super) owner: Owner,
    pub(super) holder: Arc<Holder>,
    pub(super) waiting: Option<Waiting>,
    /// Receives `None` if the request has to be sent alone.
    pub(super) answer: Reply,
}

type Reply = oneshot::Sender<Result<Option<Value>, RedisError>>;

impl Request {
    pub(super) fn new(lease: &Lease, operation: Operation, responder: Reply) -> Self {
        let (group, waiting) = match operation {
            Operation::Acquire(waiting) => {
                (Group::Acquire { ttl: codec::micros(lease.ttl), rules: codec::rules(lease) }, waiting)
            }
            Operation::Release(keep) => (Group::Release { keep: keep.map_or(0, codec::micros_up) }, None),
        };
        let (key, holder) = (Arc::clone(&lease.key), Arc::clone(&lease.holder));
        Self { group, key, owner: lease.owner, holder, waiting, answer: responder }
    }

    pub(super) fn is_release(&self) -> bool {
        matches!(self.group, Group::Release { .. })
    }

    fn is_wanted(&self) -> bool {
        self.is_release() || !self.answer.is_closed()
    }
}

impl Queue {
    /// Removes cancelled requests before it grows, so that retries do not pile up while the server stalls.
    pub(super) fn push(&mut self, request: Request) -> Result<(), StoreError> {
        if self.waiting.len() == self.waiting.capacity() {
            self.waiting.retain(Request::is_wanted);
            if self.waiting.len() >= MAX_ABANDONED {
                self.waiting.retain(|request| !request.answer.is_closed());
            }
            self.waiting.reserve(self.waiting.len());
        }
        if self.waiting.len() >= MAX_WAITING {
            return Err(dispatch::overloaded());
        }
        self.waiting.push_back(request);
        Ok(())
    }

    pub(super) fn next_batch(&mut self) -> Vec<Request> {
        let mut batch = Vec::with_capacity(self.waiting.len().min(MOST));
        batch.extend(std::iter::from_fn(|| self.waiting.pop_front()).filter(Request::is_wanted).take(MOST));
        batch
    }
}

impl BatchQueue {
    pub(super) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the caller's end of the request, if it was accepted.
    fn push(queue: &mut Queue, operation: Operation) -> Option<impl Sized + use<>> {
        let (responder, caller) = oneshot::channel();
        queue
            .push(Request::new(&Lease::new("k", Owner::random(), Duration::ZERO), operation, responder))
            .ok()
            .map(|()| caller)
    }

    #[test]
    fn abandoned_releases_do_not_pile_up() {
        let mut queue = Queue::default();
        assert!((0..4 * MAX_ABANDONED).all(|_| push(&mut queue, Operation::Release(None)).is_some()));
        assert!(queue.waiting.len() <= 2 * MAX_ABANDONED);
    }

    #[test]
    fn a_full_queue_rejects_the_excess() {
        let mut queue = Queue::default();
        let callers: Vec<_> =
            (0..=MAX_WAITING).filter_map(|_| push(&mut queue, Operation::Acquire(None))).collect();
        assert_eq!(callers.len(), MAX_WAITING);
        assert!(push(&mut queue, Operation::Release(None)).is_none());
    }
}
