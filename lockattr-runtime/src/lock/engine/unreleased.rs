//! Ends a hold without a release, because its lease has become a ticket or is to expire.
//!
//! Invariant: the locker never renews, releases or hands off such a lease again, and no shutdown or exit waits for it.

use std::sync::Arc;
use std::time::Duration;

use super::inner::LockerInner;
use crate::held::HeldState;
use crate::observe;
use crate::store::contract::Feature;

/// How long after the end of a hold the notification of its queue grant may still arrive, and has to be ignored.
const IGNORE_LATE_QUEUE_GRANTS_FOR: Duration = Duration::from_secs(120);

/// Ends `hold`, whose last guard has ended, as a crash would. Unlike after a crash, nobody takes the lease over.
pub(crate) fn leave_to_expire(inner: &Arc<LockerInner>, hold: &HeldState) {
    hold.close_and_return_previous_status();
    let erased = inner.journaling.exempt_from_takeover(hold.owner());
    forget(inner, hold);
    observe::cancel::report_left_to_expire(
        hold.first_key_name(),
        inner.store.name(),
        hold.held_for(),
        erased.err(),
    );
}

/// Removes the lease of a closed `hold` from the locker's table. If the store's queue may have granted it, the lease
/// first stays in the `Detached` stage for `IGNORE_LATE_QUEUE_GRANTS_FOR`, and the locker is kept alive for that long.
///
/// A waiter can learn of its grant by polling, and end its hold, before the notification arrives. The notification
/// would then find no lease in the table, or no locker, and release the key.
pub(crate) fn forget(inner: &Arc<LockerInner>, hold: &HeldState) {
    let owner = hold.owner();
    if hold.leases[0].waits.is_zero() || !inner.store.supports(Feature::Queue) {
        inner.leases.remove_released_if_present(owner);
    } else {
        inner.leases.mark_detached(owner);
        let locker = Arc::clone(inner);
        inner.env.spawn(Box::pin(async move {
            locker.env.sleep_until(locker.env.now() + IGNORE_LATE_QUEUE_GRANTS_FOR).await;
            locker.leases.remove_released_if_present(owner);
        }));
    }
    // Local waiters must now contact the store instead of awaiting a handoff.
    inner.wake_local_waiters(&hold.leases);
}
