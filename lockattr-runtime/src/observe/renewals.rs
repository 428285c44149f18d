//! What a lock reports while it is held, and when it is lost.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tracing::{Span, info_span};

use super::counters;
use crate::error::{Locked, LossCause, StoreError, format_chain};
use crate::lease::FencingToken;
use crate::rt::logging::span_unless_keeper;
use crate::store::contract::erased::ErasedStore;
use crate::time::Moment;

/// The span of a hold, entered while its body is polled. It is at `info` level, which most programs enable, so that the
/// body's log lines show the lock.
pub(crate) fn hold_span(locked: &Locked, store: &'static str, token: Option<&FencingToken>) -> Span {
    let token = token.map_or(0, |token| token.get());
    span_unless_keeper(|| info_span!("lock.hold", template = locked.template(), store, token))
}

/// A hold started at `since`, which is `None` for a leader, whose age is no sign of a hang.
/// A panic in the application's metrics recorder does not affect the lock.
pub(crate) fn report_hold_started(locked: &Locked, store: &'static str, since: Option<Moment>) {
    if cfg!(any(feature = "metrics-0-24", feature = "metrics-0-25")) {
        let report = || counters::record_hold_started(locked.series_name(), store, since);
        let _ = catch_unwind(AssertUnwindSafe(report));
    }
}

/// A lock was lost or is being released. `times` returns the start of the hold and the current time.
pub(crate) fn report_hold_ended(
    locked: &Locked,
    store: &'static str,
    times: impl FnOnce() -> (Option<Moment>, Moment),
) {
    if cfg!(any(feature = "metrics-0-24", feature = "metrics-0-25")) {
        let (since, now) = times();
        let report = || counters::record_hold_ended(locked.series_name(), store, since, now);
        let _ = catch_unwind(AssertUnwindSafe(report));
    }
}

/// A lease was renewed at `now`. `late` means that less than a fifth of it was left.
pub(crate) fn report_renewed(locked: &Locked, store: &'static str, now: Moment, late: bool) {
    let template = locked.template();
    if late {
        warn!(template, store, "lock renewed late, with less than a fifth of its lease left");
    }
    counters::record_renewal(locked.series_name(), store, if late { "late" } else { "renewed" }, now);
}

/// A renewal failed, or timed out (`None`). It is retried until the deadline.
pub(crate) fn report_renewal_failed(
    locked: &Locked,
    store: &'static str,
    now: Moment,
    error: Option<&StoreError>,
) {
    let template = locked.template();
    if let Some(error) = error {
        debug!(template, store, error = %format_chain(error), "renewal failed, retrying");
    } else {
        debug!(template, store, "renewal timed out, retrying");
    }
    counters::record_renewal(locked.series_name(), store, "failed", now);
}

/// Reports that a held lock was lost. `stood_still` is how long the lock had been lost when a stalled process noticed,
/// and `has_ended` is whether the body had finished or been dropped by then. `awaited` is the other key for which it was
/// waiting at `max_hold`.
pub(crate) fn report_lock_lost(
    locked: &Locked,
    token: Option<u64>,
    key: Option<&str>,
    store: &dyn ErasedStore,
    (cause, awaited): (LossCause, Option<&Locked>),
    stood_still: Option<Duration>,
    has_ended: bool,
) {
    let template = locked.template();
    store.health().record_lost_lock();
    if has_ended {
        let lost_for = stood_still.map(tracing::field::debug);
        warn!(
            template,
            %cause,
            lost_for,
            key,
            token,
            "lock lost, but its job had already finished or been dropped; another holder may have overlapped with it"
        );
    } else if let Some(lost_for) = stood_still.filter(|_| cause == LossCause::Expired) {
        error!(template, %cause, ?lost_for, key, token, "lock lost: the process or machine was paused");
    } else if let Some(awaited) = awaited {
        let awaited = awaited.template();
        error!(template, %cause, awaited, key, token, "lock lost while its body was waiting for another lock");
    } else if let Some(store_failed_for) = store.health().respond_or_renew_outage_duration() {
        error!(template, %cause, ?store_failed_for, key, token, "lock lost: the store is unavailable");
    } else {
        error!(template, %cause, key, token, "lock lost");
    }
    counters::record_loss(locked.series_name(), store.name(), cause);
}

/// A body under a lock has not been polled for `idle`. The keeper still renews its lock.
pub(crate) fn log_body_not_polled(locked: &Locked, idle: Duration) {
    let template = locked.template();
    warn!(
        template,
        ?idle,
        "the body holding this lock is not being polled; set `max_hold` to limit the hold time"
    );
}
