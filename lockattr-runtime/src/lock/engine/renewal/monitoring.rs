//! The holders' side of the grace period: while locks are held, their server is checked each second. If it may have lost
//! them, they are renewed at once, so that a lost one stops its body before the key is granted again.
//!
//! Invariant: once a grace period is known, a hold from before it is confirmed by a renewal or lost when it ends.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use crate::held::HeldState;
use crate::lock::engine::inner::LockerInner;
use crate::rt::env::Env;
use crate::store::contract::{Occasion, ServerMonitor};
use crate::time::Moment;

const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The next check may reach a new server, so it must not wait long for a silent one.
const CHECK_TIMEOUT: Duration = Duration::from_millis(1250);
/// An unconfirmed hold ends this long before the grace period. The check's response took time, and so does stopping.
/// A holder that arrives later keeps half of what is left for its renewal.
const STOP_MARGIN: Duration = Duration::from_millis(250);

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
        confirm_earlier_holds(&inner, &**monitor);
    }
}

/// Renews the holds from before the server's last change, and gives each until the end of its grace period.
fn confirm_earlier_holds(inner: &LockerInner, monitor: &dyn ServerMonitor) {
    let holds = inner.leases.active_holds();
    let (changed_at, now) = (monitor.changed_at(), inner.env.now());
    let mut doubted = Vec::new();
    for (older_holds, hold) in (0..).zip(holds) {
        let confirmed_at = hold.update_validity(|validity| validity.confirmed_at());
        if confirmed_at >= changed_at {
            continue;
        }
        // A server loses its newest grants first. The schedule and the limiter both order by time, so this renews those
        // first, and leaves for last the ones that have most likely survived.
        let lead = Duration::from_nanos(older_holds);
        let left = hold.leases.iter().filter_map(|lease| monitor.time_to_confirm(lease, confirmed_at)).min();
        if let Some(deadline) = left.map(|left| now + left - STOP_MARGIN.min(left / 2) - lead)
            && hold.update_validity(|validity| validity.require_confirmation(changed_at, deadline))
        {
            doubted.push((deadline, Arc::downgrade(&hold)));
        }
        if hold.update_validity(|validity| validity.renew_if_confirmed_before(changed_at, now)) {
            inner.leases.schedule_check(&hold, now - lead);
        }
    }
    if !doubted.is_empty() {
        inner.env.spawn(Box::pin(stop_unconfirmed_holds(Arc::clone(&inner.env), doubted)));
    }
}

/// This is a separate task, because a hold's renewal and the next check may both be waiting for the server.
async fn stop_unconfirmed_holds(env: Env, mut holds: Vec<(Moment, Weak<HeldState>)>) {
    holds.sort_unstable_by_key(|(deadline, _)| *deadline);
    for (deadline, hold) in holds {
        if env.now() < deadline {
            env.sleep_until(deadline).await;
        }
        if let Some(hold) = hold.upgrade() {
            // Records the loss, and wakes the body.
            hold.status();
        }
    }
}
