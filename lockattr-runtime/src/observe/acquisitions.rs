//! What an acquisition reports.

use std::panic::Location;
use std::time::Duration;

use tracing::{Span, debug_span};

use super::{WarnedLabels, counters, is_first_warning};
use crate::error::{LockError, Locked, StoreError, format_chain};
use crate::lease::Holder;
use crate::messages::{GRANT_AFTER_EXPIRY_EVENT, PERMITS_TARGET};
use crate::rt::fork::ProcessLocal;
use crate::rt::logging::span_unless_keeper;
use crate::store::contract::erased::ErasedStore;

/// An acquisition logs a warning once this many of its attempts have failed. Fewer failures may be transient.
const FAILURE_WARNING_THRESHOLD: u32 = 10;

/// The span of one acquisition.
pub(crate) fn acquire_span(locked: &Locked, store: &'static str) -> Span {
    span_unless_keeper(|| debug_span!("lock.acquire", template = locked.template(), store))
}

/// A call will make another attempt. For a standby, the next event may be a takeover, which must be seen as an increase.
pub(crate) fn report_retry(locked: &Locked, store: &'static str) {
    counters::register_zeros(locked.series_name(), store);
}

/// Reports that a lock was acquired after `waited`.
pub(crate) fn report_acquired(locked: &Locked, store: &'static str, waited: Duration) {
    debug!(template = locked.template(), store, ?waited, "lock acquired");
    counters::record_acquisition(locked.series_name(), store, "acquired", waited);
}

/// A call has needed most of its wait timeout, `limit`. `before` is the last holder that it waited for.
pub(crate) fn warn_of_slow_grant(
    locked: &Locked,
    store: &'static str,
    waited: Duration,
    limit: Duration,
    before: Option<&Holder>,
    key: Option<&str>,
    suppressed: u64,
) {
    warn!(
        template = locked.template(),
        key,
        store,
        ?waited,
        ?limit,
        suppressed,
        before = before.map(tracing::field::display),
        "lock acquired after more than half of the wait timeout"
    );
}

/// A call has timed out. `suppressed` is how many such warnings were left out since the last.
pub(crate) fn warn_of_timeout(locked: &Locked, error: &LockError, suppressed: u64) {
    warn!(template = locked.template(), key = locked.key(), %error, suppressed, "timed out waiting for a lock");
}

/// Logs that a request is still waiting after a long time. `holder` is set if the store reports who holds the key.
pub(crate) fn log_long_wait(locked: &Locked, store: &'static str, waited: Duration, holder: Option<&Holder>) {
    let template = locked.template();
    let holder = holder.map(tracing::field::display);
    info!(template, store, ?waited, holder, "still waiting for a held lock");
}

/// Reports that a lock was granted although its previous holder, `before`, never released it. That holder was killed,
/// or could not reach the store.
pub(crate) fn report_grant_after_expiry(locked: &Locked, store: &'static str, before: &Holder) {
    let template = locked.template();
    warn!(name: GRANT_AFTER_EXPIRY_EVENT, template, store, %before, "lock taken over: the previous holder did not release it");
    counters::record_takeover(locked.series_name(), store);
}

/// A body reentered a lock that it holds, without contacting the store.
pub(crate) fn log_reentry(locked: &Locked, store: &'static str) {
    debug!(template = locked.template(), store, "lock reentered");
}

/// An acquisition ended without a lock. `has_wait` is whether the caller was willing to wait for what blocked it.
pub(crate) fn report_not_acquired(error: &LockError, store: &'static str, waited: Duration, has_wait: bool) {
    let template = error.locked().map_or("", Locked::template);
    if let LockError::Busy { used_window: Some(window), .. } = error
        && window.is_nearly_over()
    {
        let next_in = window.next_in;
        info!(
            template,
            store,
            ?next_in,
            "skipped just before the next window; if the call was meant for that window, set `window_offset`"
        );
    }
    let outcome = match error {
        LockError::Busy { used_window: Some(_), .. } => "busy",
        LockError::Busy { .. } if !has_wait => "busy",
        LockError::Busy { .. } => "timeout",
        LockError::Store { .. } => "store_error",
        LockError::WouldDeadlock { .. } => "would_deadlock",
        LockError::QueueFull { .. } => "queue_full",
        LockError::ShuttingDown { .. } => "shutting_down",
        _ => "refused",
    };
    debug!(template, store, ?waited, outcome, "lock not acquired");
    counters::record_acquisition(error.locked().map_or("", Locked::series_name), store, outcome, waited);
}

/// Logs that a call was skipped as busy because its own enclosing body holds the lock. The call will be skipped every
/// time that body makes it.
pub(crate) fn log_self_deadlock(error: &LockError) {
    let template = error.locked().map_or("", Locked::template);
    warn!(template, error = %error, "skipped because the caller already holds the lock");
}

/// A call with `permits` has found a semaphore whose holders began with the count `stored`.
pub(crate) fn warn_of_other_permits(locked: &Locked, call_site: &Location<'_>, permits: u32, stored: u32) {
    warn!(
        target: PERMITS_TARGET,
        template = locked.template(),
        %call_site,
        "the permit counts of this key differ: this call applies {permits}, and the first holder had {stored}; unless \
         the semaphore is being resized, use the same count everywhere"
    );
}

/// A nested call may wait for longer than the `max_hold` of `outer` lets its caller run.
pub(crate) fn warn_of_long_nested_wait(
    locked: &Locked,
    outer: &Locked,
    max_hold: Duration,
    call_site: &Location<'_>,
) {
    warn!(
        template = locked.template(),
        outer = outer.template(),
        ?max_hold,
        %call_site,
        "this call's `wait` exceeds its caller's `max_hold`, so the caller can be stopped in the middle of its work; \
         shorten `wait` until the rest of that work fits"
    );
}

/// Logs that an attempt has failed for the `failures`th time, and will be retried. At `FAILURE_WARNING_THRESHOLD` this
/// is a warning, unless an outage of the store has been logged. A caller that waits forever would otherwise never learn
/// that the store fails for its key while it works for other keys.
pub(crate) fn log_failed_attempt(
    locked: &Locked,
    store: &dyn ErasedStore,
    error: &StoreError,
    failures: u32,
) {
    let (template, name) = (locked.template(), store.name());
    if failures == FAILURE_WARNING_THRESHOLD && !store.health().has_logged_outage() {
        warn!(template, store = name, failures, error = %format_chain(error), "acquisition keeps failing, retrying");
    } else {
        debug!(template, store = name, error = %format_chain(error), "acquisition failed, retrying");
    }
}

/// An acquisition's future was dropped before it ended.
pub(crate) fn report_acquire_cancelled(locked: &Locked, store: &'static str, waited: Duration) {
    debug!(template = locked.template(), store, ?waited, "acquisition cancelled");
    counters::record_acquisition(locked.series_name(), store, "cancelled", waited);
}

/// Logs that a lease is being released because the waiter that it was offered to was not polled in time to take it.
pub(crate) fn log_offer_expired(locked: &Locked, store: &'static str) {
    const MESSAGE: &str = "the next waiter is not being polled, releasing the lock";
    // On a busy host, healthy tasks are that late all the time.
    static WARNED: WarnedLabels = ProcessLocal::new();

    let template = locked.template();
    if is_first_warning(&WARNED, locked) {
        warn!(template, store, "{MESSAGE}");
    } else {
        debug!(template, store, "{MESSAGE}");
    }
}
