//! Paces a locker's background releases, so that checks for late grants do not delay the releases of held locks.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::{Semaphore, SemaphorePermit};

/// How many checks for late grants may be in flight while no other release is.
const MAX_CONCURRENT_CHECKS: u16 = 8;

pub(crate) struct ReleaseLimiter {
    task_count: AtomicU32,
    check_permits: Semaphore,
}

impl Default for ReleaseLimiter {
    fn default() -> Self {
        Self { task_count: AtomicU32::new(0), check_permits: Semaphore::new(MAX_CONCURRENT_CHECKS.into()) }
    }
}

impl ReleaseLimiter {
    pub(crate) fn on_task_started(&self) {
        self.task_count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn on_task_ended(&self) {
        self.task_count.fetch_sub(1, Ordering::Relaxed);
    }

    /// How many background tasks are releasing a lease, or checking for a late grant.
    pub(crate) fn task_count(&self) -> u32 {
        self.task_count.load(Ordering::Relaxed)
    }

    /// Waits until a check for a late grant may be sent. If `other_releases_are_pending`, the check takes half of the permits,
    /// so that only two at a time compete with them.
    pub(crate) async fn acquire_late_grant_check_permit(
        &self,
        other_releases_are_pending: bool,
    ) -> Option<SemaphorePermit<'_>> {
        let permits = if other_releases_are_pending { MAX_CONCURRENT_CHECKS / 2 } else { 1 };
        self.check_permits.acquire_many(permits.into()).await.ok()
    }
}
