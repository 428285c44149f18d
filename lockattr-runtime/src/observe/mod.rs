//! What a lock reports to the outside: `tracing` events, and counters with the feature `metrics`.
//!
//! Invariant: labels carry the template, so that there are only as many series as templates. Fields carry the
//! template too, or the key that the caller gave if there is none. Neither ever contains the owner.

mod counters;
#[cfg(feature = "metrics")]
mod holds;
pub(crate) mod why;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tracing::{Span, debug, debug_span, error, info, info_span, warn};

use crate::error::{LockError, Locked, LossCause, StoreError};
use crate::lease::{FencingToken, Forced, Holder};
use crate::store::contract::erased::ErasedStore;
use crate::store::contract::health::Causes;
use crate::time::Moment;

/// The failure of an acquisition that is a warning: earlier ones may be a moment's.
const TOLD_FAILURE: u32 = 10;

/// The span of one acquisition.
pub(crate) fn acquiring(locked: &Locked, store: &'static str) -> Span {
    debug_span!("lock.acquire", template = locked.template(), store)
}

/// The span of the time a lock is held, entered while its body is polled. At the level of most programs' logs, so that
/// what a body logs shows its lock.
pub(crate) fn holding(locked: &Locked, store: &'static str, token: Option<&FencingToken>) -> Span {
    let token = token.map_or(0, |token| token.get());
    info_span!("lock.hold", template = locked.template(), store, token)
}

/// The span of one release.
pub(crate) fn releasing(locked: &Locked, store: &'static str) -> Span {
    debug_span!("lock.release", template = locked.template(), store)
}

/// A lock was taken after `waited`; `limit` is how long the caller would have waited, `before` the last holder that kept it
/// waiting.
pub(crate) fn acquired(
    locked: &Locked,
    store: &'static str,
    waited: Duration,
    limit: Option<Duration>,
    before: Option<&Holder>,
) {
    let template = locked.template();
    debug!(template, store, ?waited, "lock acquired");
    if limit.is_some_and(|limit| !limit.is_zero() && waited > limit / 2) {
        let before = before.map(tracing::field::display);
        warn!(
            template,
            store,
            ?waited,
            ?limit,
            before,
            "lock acquired after more than half of the wait timeout"
        );
    }
    counters::acquire(locked.series(), store, "acquired", waited);
}

/// A request has waited for long, and goes on: for `holder`, if the store knows it.
pub(crate) fn waits_long(locked: &Locked, store: &'static str, waited: Duration, holder: Option<&Holder>) {
    let template = locked.template();
    let holder = holder.map(tracing::field::display);
    info!(template, store, ?waited, holder, "still waiting for a held lock");
}

/// A lock was granted whose last holder, `before`, has not given it back: that was killed, or could not reach the store.
pub(crate) fn taken_over(locked: &Locked, store: &'static str, before: &Holder) {
    let template = locked.template();
    warn!(template, store, %before, "lock taken over: the previous holder did not release it");
}

/// A body that runs under a lock entered again, without asking the store.
pub(crate) fn entered_again(locked: &Locked, store: &'static str) {
    debug!(template = locked.template(), store, "lock reentered");
}

/// An acquisition ended without a lock; `waits` if the caller was ready to wait for one.
pub(crate) fn not_acquired(error: &LockError, store: &'static str, waited: Duration, waits: bool) {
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
        LockError::Busy { .. } if !waits => "busy",
        LockError::Busy { .. } => "timeout",
        LockError::Store { .. } => "store_error",
        LockError::WouldDeadlock { .. } => "would_deadlock",
        LockError::QueueFull { .. } => "queue_full",
        LockError::ShuttingDown { .. } => "shutting_down",
        _ => "refused",
    };
    debug!(template, store, ?waited, outcome, "lock not acquired");
    counters::acquire(error.locked().map_or("", Locked::series), store, outcome, waited);
}

/// A call was left out as if others held its lock, but the body around it holds it. It is left out whenever that
/// body makes it.
pub(crate) fn left_out(error: &LockError) {
    let template = error.locked().map_or("", Locked::template);
    warn!(template, error = %error, "skipped because the caller already holds the lock; consider `reentrant`");
}

/// An attempt failed, and others follow: the `failures`th. A caller that waits for ever would learn nowhere else that
/// the store fails for its key, though it works for others.
pub(crate) fn acquisition_failed(
    locked: &Locked,
    store: &dyn ErasedStore,
    error: &StoreError,
    failures: u32,
) {
    let (template, name) = (locked.template(), store.name());
    if failures == TOLD_FAILURE && !store.reach().is_told() {
        warn!(template, store = name, failures, error = %Causes(error), "acquisition keeps failing, retrying");
    } else {
        debug!(template, store = name, error = %Causes(error), "acquisition failed, retrying");
    }
}

pub(crate) fn campaign_failed(locked: &Locked, store: &'static str, error: &LockError) {
    tracing::error!(template = locked.template(), store, %error, "leader election stopped");
}

/// An acquisition's future was dropped before it ended.
pub(crate) fn acquire_cancelled(locked: &Locked, store: &'static str, waited: Duration) {
    debug!(template = locked.template(), store, ?waited, "acquisition cancelled");
    counters::acquire(locked.series(), store, "cancelled", waited);
}

/// A lock begins, which counts from `since`. If the application's recorder panics, the lock goes on and ends as any other.
pub(crate) fn begins(locked: &Locked, store: &'static str, since: Moment) {
    if cfg!(feature = "metrics") {
        let tell = || counters::begins(locked.series(), store, since);
        let _ = catch_unwind(AssertUnwindSafe(tell));
    }
}

/// A lock was lost, or is given back. `times` says since when it counts, and what time it is.
pub(crate) fn ends(locked: &Locked, store: &'static str, times: impl FnOnce() -> (Moment, Moment)) {
    if cfg!(feature = "metrics") {
        let (since, now) = times();
        let tell = || counters::ends(locked.series(), store, since, now);
        let _ = catch_unwind(AssertUnwindSafe(tell));
    }
}

/// A lease was renewed at `now`; `late` with less than a fifth of it left.
pub(crate) fn renewed(locked: &Locked, store: &'static str, now: Moment, late: bool) {
    let template = locked.template();
    if late {
        warn!(template, store, "lock renewed late, with less than a fifth of its lease left");
    }
    counters::renew(locked.series(), store, if late { "late" } else { "renewed" }, now);
}

/// A renewal failed, or had no answer in time (`None`). It is tried again until the deadline.
pub(crate) fn renewal_failed(locked: &Locked, store: &'static str, now: Moment, error: Option<&StoreError>) {
    let template = locked.template();
    if let Some(error) = error {
        debug!(template, store, error = %Causes(error), "renewal failed, retrying");
    } else {
        debug!(template, store, "renewal timed out, retrying");
    }
    counters::renew(locked.series(), store, "failed", now);
}

/// A held lock was lost. `stood_still`: for how long this process cannot have run before the loss was noticed.
/// `has_ended`: its job had ended, or was dropped, when that was noticed.
pub(crate) fn lost(
    locked: &Locked,
    store: &dyn ErasedStore,
    cause: LossCause,
    stood_still: Option<Duration>,
    has_ended: bool,
) {
    let template = locked.template();
    store.reach().lost();
    if has_ended {
        let lost_for = stood_still.map(tracing::field::debug);
        warn!(
            template,
            %cause,
            lost_for,
            "lock lost, but its job had already finished or been dropped; another holder may have overlapped with it"
        );
    } else if let Some(stood_still) = stood_still.filter(|_| cause == LossCause::Expired) {
        error!(template, %cause, ?stood_still, "lock lost: the process or machine was paused");
    } else if let Some(store_failed_for) = store.reach().fails_for() {
        error!(template, %cause, ?store_failed_for, "lock lost: the store is unavailable");
    } else {
        error!(template, %cause, "lock lost");
    }
    counters::lost(locked.series(), store.name(), cause);
}

/// An operator has ended the lease of `key` that had `token`, or there was none.
pub(crate) fn forced(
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

/// A body under a lock was not polled for as long as `idle`. The keeper renews its lock all the same.
pub(crate) fn body_not_polled(locked: &Locked, idle: Duration) {
    let template = locked.template();
    warn!(
        template,
        ?idle,
        "the body holding this lock is not being polled; set `max_hold` to limit the hold time"
    );
}

/// A lock was given back after `held_for`.
pub(crate) fn released(locked: &Locked, store: &'static str, held_for: Duration, kept: Option<Duration>) {
    let template = locked.template();
    if let Some(kept) = kept {
        debug!(template, store, ?held_for, ?kept, "lock released, and kept for its minimum hold");
    } else {
        debug!(template, store, ?held_for, "lock released");
    }
    counters::hold(locked.series(), store, held_for);
}

/// A lock passed on to the next task of this process after `held_for`, and stays held.
pub(crate) fn passed_on(locked: &Locked, store: &'static str, held_for: Duration) {
    let template = locked.template();
    debug!(template, store, ?held_for, "lock handed off");
    counters::hold(locked.series(), store, held_for);
}

/// A lock was passed on to a waiter that is not polled, and is given back.
pub(crate) fn not_taken_up(locked: &Locked, store: &'static str) {
    warn!(template = locked.template(), store, "the next waiter is not being polled, releasing the lock");
}

/// A release failed and goes on in the background, until the lease is over by itself.
pub(crate) fn release_failed(locked: &Locked, store: &'static str, error: &StoreError) {
    debug!(template = locked.template(), store, error = %Causes(error), "release failed, retrying");
    counters::release_error(locked.series(), store);
}

/// How many tasks of a locker wait, as last reported. Several lockers may have stores of one kind, so each reports only
/// how its own number changes.
#[derive(Debug, Default)]
pub(crate) struct Waiting(AtomicUsize);

impl Waiting {
    /// Reports the current number.
    pub(crate) fn tell(&self, store: &'static str, count: impl Fn() -> usize) {
        if !cfg!(feature = "metrics") {
            return;
        }
        let mut waiting = count();
        loop {
            counters::waiting(store, self.0.swap(waiting, Ordering::AcqRel), waiting);
            // Another task may have reported a newer number before this one.
            let now = count();
            if now == waiting {
                return;
            }
            waiting = now;
        }
    }
}
