//! Support for calls that are skipped when the lock is busy.
//!
//! Invariant: a skip is silent only if the store shows that the work is done, or if the caller asked not to wait for a
//! run in progress. Any other skip is logged or counted in a later warning, since its caller sees no error.

use std::collections::BTreeMap;
use std::time::Duration;

use super::call_sites::{Warning, warn_once};
use crate::error::{LockError, Locked};
use crate::observe;
use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;
use crate::time::Moment;

static SKIP_WARNINGS: ProcessLocal<Mutex<SkipWarnings>> = ProcessLocal::new();
/// Limited like skips.
static TIMEOUT_WARNINGS: ProcessLocal<Mutex<SkipWarnings>> = ProcessLocal::new();

const SKIP_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Enough to name each of a few jobs that are skipped together.
const SKIP_WARNINGS_PER_INTERVAL: u64 = 5;

/// For each key template, when its current interval ends, and how many skips that has had.
#[derive(Default)]
struct SkipWarnings(BTreeMap<String, (Moment, u64)>);

impl SkipWarnings {
    /// Counts a skip. If it is to be logged, returns how many were left out since the last warning.
    fn record_skip(&mut self, template: &str, now: Moment) -> Option<u64> {
        let (end, skips) = self.0.entry(template.to_owned()).or_default();
        let mut suppressed = 0;
        if *end <= now {
            *end = now + SKIP_WARNING_INTERVAL;
            suppressed = std::mem::take(skips).saturating_sub(SKIP_WARNINGS_PER_INTERVAL);
        }
        *skips += 1;
        (*skips <= SKIP_WARNINGS_PER_INTERVAL).then_some(suppressed)
    }
}

/// Whether `error` means that the lock is busy, so that the call is skipped. If the caller's own enclosing body holds
/// the lock, this also logs a warning, once per call site.
pub(crate) fn is_busy_and_warn_on_self_deadlock(error: &LockError) -> bool {
    if let LockError::WouldDeadlock { place, .. } = error {
        warn_once(place, Warning::SelfDeadlock, || observe::log_call_skipped_for_self_deadlock(error));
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
        let template = error.locked().map_or("", Locked::metric_label);
        let suppressed = SKIP_WARNINGS.get().lock().record_skip(template, Moment::now());
        if let Some(suppressed) = suppressed {
            observe::jobs::warn_of_skipped_unfinished_work(error, suppressed);
        }
    }
    is_busy_and_warn_on_self_deadlock(error)
}

/// Warns with the key if `error` means that a call has waited in vain for work that is not done.
pub(crate) fn warn_if_timed_out(error: &LockError) {
    if let LockError::Busy { locked, had_wait: true, is_done: false, used_window: None, .. } = error {
        let suppressed = TIMEOUT_WARNINGS.get().lock().record_skip(locked.metric_label(), Moment::now());
        if let Some(suppressed) = suppressed {
            observe::warn_of_timeout(locked, error, suppressed);
        }
    }
}

/// Converts a busy error to `None`.
pub(crate) fn none_if_busy<T>(result: Result<T, LockError>) -> Result<Option<T>, LockError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if is_busy_and_warn_if_unfinished(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_skips_is_counted_in_the_next_warning_of_its_template() {
        let (mut warnings, now) = (SkipWarnings::default(), Moment::now());
        let logged: Vec<_> = (0..500).filter_map(|_| warnings.record_skip("cache", now)).collect();
        assert_eq!(logged, [0; 5]);
        assert_eq!(warnings.record_skip("job", now), Some(0));
        assert_eq!(warnings.record_skip("cache", now + SKIP_WARNING_INTERVAL), Some(495));
        assert_eq!(warnings.record_skip("cache", now + SKIP_WARNING_INTERVAL), Some(0));
    }
}
