//! Support for calls that are skipped when the lock is busy.
//!
//! Invariant: a skip is silent only if the store shows that the work is done, or if the caller asked not to wait for a
//! run in progress. Any other skip is logged, since its caller sees no error.

use std::collections::BTreeSet;
use std::panic::Location;

use crate::error::LockError;
use crate::observe;
use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;

/// The call sites that have already been warned about.
static WARNED_CALL_SITES: ProcessLocal<Mutex<BTreeSet<&'static Location<'static>>>> = ProcessLocal::new();

/// Whether `error` means that the lock is busy, so that the call is skipped. If the caller's own enclosing body holds
/// the lock, this also logs a warning, once per call site.
pub(crate) fn is_busy_and_warn_on_self_deadlock(error: &LockError) -> bool {
    if let LockError::WouldDeadlock { place: call_site, .. } = error
        && WARNED_CALL_SITES.get().lock().insert(call_site)
    {
        observe::log_call_skipped_for_self_deadlock(error);
    }
    error.is_busy()
}

/// Like [`is_busy_and_warn_on_self_deadlock`], for a call whose error is discarded. Also warns if its work may be missed.
pub(crate) fn is_busy_and_warn_if_unfinished(error: &LockError) -> bool {
    let is_unfinished = match error {
        LockError::Busy { is_done, had_wait, used_window, .. } => {
            !is_done && (*had_wait || used_window.is_some())
        }
        error => matches!(error, LockError::QueueFull { .. }),
    };
    if is_unfinished {
        observe::jobs::warn_of_skipped_unfinished_work(error);
    }
    is_busy_and_warn_on_self_deadlock(error)
}

/// Converts a busy error to `None`.
pub(crate) fn none_if_busy<T>(result: Result<T, LockError>) -> Result<Option<T>, LockError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if is_busy_and_warn_if_unfinished(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
