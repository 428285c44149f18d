//! Delays the release of a lease whose body was cut off, and has the store end it at the same time.
//!
//! Invariant: once the store has shortened the lease, no exit, flush or shutdown waits for its release. That only wakes
//! the next holder, and cancels the lock delay.

use super::pending::PendingRelease;
use super::request::request_release;
use crate::error::StoreError;
use crate::lease::Released;
use crate::lock::engine::inner::LockerInner;
use crate::lock::state::retry::jittered_backoff;
use crate::store::contract::Feature;
use crate::time::Moment;

/// Returns when the release is due, which is no earlier than `until`.
pub(super) async fn finish_settling(inner: &LockerInner, pending: &mut PendingRelease, until: Moment) {
    let env = &inner.env;
    // If this process ends, a takeover would free the key at once.
    inner.journaling.remove_entry(pending.owner(), env);

    let mut failures = 0;
    // A success must be recorded, so an exit has to wait for it.
    while inner.store.supports(Feature::Settle) && !pending.leases[0].is_success && env.now() < until {
        let time = env.now().until(until);
        let leases = pending.leases.iter().map(|lease| lease.clone_settling_for(time)).collect();
        let response = request_release(inner, pending, leases, None).await;
        // A lease that the store may have shortened can expire before its release, which is then no loss.
        if response.as_ref().map_or_else(StoreError::is_unknown, |found| *found == Released::Released) {
            pending.sent_count += 1;
        }
        let Err(error) = response else {
            inner.leases.mark_settling(pending.owner());
            break;
        };
        debug!(template = pending.locked.template(), %error, "failed to shorten a lease, retrying");
        failures += 1;
        let delay = jittered_backoff(failures, env.random()).max(error.retry_after().unwrap_or_default());
        env.sleep_until(until.min(env.now() + delay)).await;
    }
    env.sleep_until(until).await;
}
