//! What a release reports.

use std::time::Duration;

use tracing::{Span, debug_span};

use super::{WarnedLabels, counters, is_first_warning};
use crate::error::{Locked, StoreError, format_chain};
use crate::lease::{FencingToken, Forced, Holder};
use crate::rt::fork::ProcessLocal;
use crate::rt::logging::span_unless_keeper;

/// The span of one release.
pub(crate) fn release_span(locked: &Locked, store: &'static str) -> Span {
    span_unless_keeper(|| debug_span!("lock.release", template = locked.template(), store))
}

/// An operator tried to force-release the lease of `key` that has `token`.
pub(crate) fn log_force_release(
    key: &str,
    token: FencingToken,
    store: &'static str,
    holder: Option<&Holder>,
    forced: Forced,
) {
    let holder = holder.map(tracing::field::display);
    if forced == Forced::Released {
        warn!(key, %token, store, holder, "lock force-released; its holder continues until its next renewal");
    } else {
        warn!(key, %token, store, holder, "nothing was released: the key is free or has a newer token");
    }
}

/// A lock was released after `held_for`. `kept` is its minimum hold, if any.
pub(crate) fn report_released(
    locked: &Locked,
    store: &'static str,
    held_for: Duration,
    kept: Option<Duration>,
) {
    let template = locked.template();
    if let Some(kept) = kept {
        debug!(template, store, ?held_for, ?kept, "lock released, and kept for its minimum hold");
    } else {
        debug!(template, store, ?held_for, "lock released");
    }
    counters::record_hold_time(locked.series_name(), store, held_for);
}

/// A lock was handed off to the next local task after `held_for`, and stays held.
pub(crate) fn report_handed_off(locked: &Locked, store: &'static str, held_for: Duration) {
    let template = locked.template();
    debug!(template, store, ?held_for, "lock handed off");
    counters::record_hold_time(locked.series_name(), store, held_for);
}

/// A release failed, and is retried in the background until the lease expires. `was_held` is whether a body ran under it.
pub(crate) fn report_release_failed(
    locked: &Locked,
    store: &'static str,
    error: &StoreError,
    was_held: bool,
) {
    static WARNED: WarnedLabels = ProcessLocal::new();

    // The call returns its body's result, so nothing else would show a missing permission.
    let template = locked.template();
    if was_held && !error.is_retryable() && is_first_warning(&WARNED, locked) {
        warn!(template, store, error = %format_chain(error), "the store rejected a release");
    } else {
        debug!(template, store, error = %format_chain(error), "release failed, retrying");
    }
    counters::record_release_error(locked.series_name(), store);
}

/// The store has recorded the success of a `rerun_failed` run.
pub(crate) fn report_success_recorded(locked: &Locked, store: &'static str) {
    counters::record_success(locked.series_name(), store);
}

/// The release of a successful run has ended without recording the success.
pub(crate) fn log_success_not_recorded(locked: &Locked, store: &'static str, reruns: bool) {
    warn!(
        target: "lockattr_runtime::unrecorded_success",
        template = locked.template(),
        store,
        "the run succeeded, but the store did not record that in time; {}",
        unrecorded_effect(reruns)
    );
}

/// A shutdown or an exit has stopped waiting for the release of a successful run.
pub(crate) fn log_unrecorded_success(locked: &Locked, store: &'static str, reruns: bool) {
    warn!(
        template = locked.template(),
        store,
        "the run succeeded, but the store has not recorded that yet; if this process exits, {}",
        unrecorded_effect(reruns)
    );
}

fn unrecorded_effect(reruns: bool) -> &'static str {
    if reruns { "the job may run again" } else { "the run may show as crashed, but must not be repeated" }
}
