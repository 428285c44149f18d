//! The holders' side of the grace period: while locks are held, their server is checked each second. If it may have lost
//! them, they are renewed at once, so that a lost one stops its body before the key is granted again.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::lock::engine::inner::LockerInner;
use crate::store::contract::Occasion;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The next check may reach a new server, so it must not wait long for a silent one.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1250);

/// Starts the checks, unless they are running or the store has none. The caller's hold must be in the lease table.
pub(crate) fn start_monitoring(inner: &Arc<LockerInner>) {
    if inner.monitor.get().is_some() && !inner.is_monitoring.swap(true, Ordering::AcqRel) {
        inner.env.spawn(Box::pin(monitor_while_holding(Arc::downgrade(inner))));
    }
}

async fn monitor_while_holding(weak: Weak<LockerInner>) {
    let mut delay = INTERVAL;
    while let Some(pause) = weak.upgrade().map(|inner| inner.env.sleep_until(inner.env.now() + delay)) {
        pause.await;
        let Some(inner) = weak.upgrade() else { return };
        let Some(monitor) = inner.monitor.get() else { return };

        let leases = inner.leases.renewable_leases();
        if leases.is_empty() {
            inner.is_monitoring.store(false, Ordering::Release);
            // A hold may have started just now, and found this task still marked as running.
            if !inner.leases.renewable_leases().is_empty() {
                start_monitoring(&inner);
            }
            return;
        }

        let leases: Vec<_> = leases.iter().flat_map(|leases| &**leases).collect();
        let checked = inner.with_timeout(CHECK_TIMEOUT, monitor.check(&leases, Occasion::Holding)).await;
        delay = if matches!(checked, Some(Ok(_))) { INTERVAL } else { RETRY_INTERVAL };

        // Even a failed check may have reached some of the servers.
        let (changed_at, now) = (monitor.changed_at(), inner.env.now());
        for hold in inner.leases.active_holds() {
            if hold.update_validity(|validity| validity.renew_if_confirmed_before(changed_at, now)) {
                inner.leases.schedule_check(&hold, now);
            }
        }
    }
}
