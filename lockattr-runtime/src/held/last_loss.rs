//! When this process last lost a lease. The exit hook reads that without locking.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::time::Moment;

/// A `Moment` in nanoseconds, or zero before the first loss.
static LAST_LOSS: AtomicU64 = AtomicU64::new(0);

pub(super) fn record() {
    LAST_LOSS.store(Moment::now().as_nanos(), Ordering::Release);
}

pub(crate) fn was_any_lease_lost_within(period: Duration) -> bool {
    let at = LAST_LOSS.load(Ordering::Acquire);
    at != 0 && Moment::now() < Moment::from_nanos(at) + period
}
