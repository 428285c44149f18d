//! Requests on a store whose releases grant the key to the next queued waiter.

use std::sync::Arc;

use super::{Acquire, Rule, WatchEvent};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Mode, Turn, Waiting};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::record_data::RecordData;

/// Acquires the key if it is free. Otherwise adds the owner to the queue, if it is eligible.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AcquireOrEnqueue<'a>(pub(crate) &'a Lease, pub(crate) Waiting);

impl Rule for AcquireOrEnqueue<'_> {
    type Response = Acquired;

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<(Acquired, Option<WatchEvent>), StoreError> {
        let Self(lease, waiting) = self;
        let (response, _) = Acquire(lease).apply(record, at)?;
        if !matches!(response, Acquired::Taken { .. }) || waiting.stays.is_zero() {
            record.queue.leave(lease.owner);
            return Ok((response, None));
        }
        // A queue grant needs a watch for delivery, and is always an exclusive lease without `once_per`.
        let can_be_queued = waiting.watch != 0 && lease.mode == Mode::Exclusive && lease.once_per.is_none();
        let queued = can_be_queued && record.queue.try_enqueue_or_refresh(lease, waiting, at.now);
        if !queued {
            record.queue.suspend_grants_briefly(at.now);
        }
        // Notify the waiter's own process too if it cannot be queued: the holder may be there, and must release the
        // key.
        let except_watch = if can_be_queued { waiting.watch } else { 0 };
        Ok((response.with_queued(queued), Some(WatchEvent::Wanted(Arc::clone(&lease.key), except_watch))))
    }
}

/// Suspends queue grants, because a caller that cannot be queued is waiting for this key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SuspendQueueGrants<'a>(pub(crate) &'a Arc<str>);

impl Rule for SuspendQueueGrants<'_> {
    type Response = ();

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<((), Option<WatchEvent>), StoreError> {
        record.queue.suspend_grants_briefly(at.now);
        Ok(((), Some(WatchEvent::Wanted(Arc::clone(self.0), 0))))
    }
}

/// Grants a free key to the first waiter in its queue, as if that waiter had just requested it.
pub(super) fn grant_to_first_queued(record: &mut RecordData, at: ClockReading) -> Option<WatchEvent> {
    while let Some(waiter) = record.queue.pop_unexpired_unless_suspended(at.now) {
        if let Ok((Acquired::Granted { token, .. }, _)) = Acquire(&waiter.lease).apply(record, at) {
            let mut queue_grant =
                Turn::new(waiter.lease.key, waiter.lease.owner, token, waiter.waiting.asked);
            queue_grant.others_wait = !record.queue.is_empty();
            return Some(WatchEvent::Granted(waiter.waiting.watch, queue_grant));
        }
    }
    None
}
