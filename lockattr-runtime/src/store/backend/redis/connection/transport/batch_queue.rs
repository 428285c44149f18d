//! The bounded queue of requests that wait to be sent in a batch.

use std::collections::VecDeque;
use std::sync::MutexGuard;

use redis::{Cmd, RedisError, Value};
use tokio::sync::oneshot;

use crate::error::StoreError;
use crate::rt::sync::Mutex;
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
    /// Tasks that send what waits, a message at a time.
    pub(super) senders: usize,
}

pub(super) struct Request {
    /// The name of its script in `batch.lua`.
    pub(super) part: &'static str,
    pub(super) command: Cmd,
    /// Gets nothing if the request has to be sent alone.
    pub(super) answer: oneshot::Sender<Result<Option<Value>, RedisError>>,
}

impl Request {
    fn is_wanted(&self) -> bool {
        self.part == "release" || !self.answer.is_closed()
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
    fn push(queue: &mut Queue, part: &'static str) -> Option<impl Sized + use<>> {
        let (answer, caller) = oneshot::channel();
        queue.push(Request { part, command: Cmd::new(), answer }).ok().map(|()| caller)
    }

    #[test]
    fn abandoned_releases_do_not_pile_up() {
        let mut queue = Queue::default();
        assert!((0..4 * MAX_ABANDONED).all(|_| push(&mut queue, "release").is_some()));
        assert!(queue.waiting.len() <= 2 * MAX_ABANDONED);
    }

    #[test]
    fn a_full_queue_rejects_the_excess() {
        let mut queue = Queue::default();
        let callers: Vec<_> = (0..=MAX_WAITING).filter_map(|_| push(&mut queue, "acquire")).collect();
        assert_eq!(callers.len(), MAX_WAITING);
        assert!(push(&mut queue, "release").is_none());
    }
}
