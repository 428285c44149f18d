//! Warnings that may recur with every call, so that only a few are logged each minute.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::error::{LockError, Locked};
use crate::observe;
use crate::rt::fork::ProcessLocal;
use crate::rt::sync::Mutex;
use crate::time::Moment;

static SKIPS: ProcessLocal<Mutex<WarningLimiter>> = ProcessLocal::new();
static TIMEOUTS: ProcessLocal<Mutex<WarningLimiter>> = ProcessLocal::new();
static SLOW_GRANTS: ProcessLocal<Mutex<WarningLimiter>> = ProcessLocal::new();

const INTERVAL: Duration = Duration::from_secs(60);
/// Enough to name each of a few jobs that are skipped together.
const WARNINGS_PER_INTERVAL: u64 = 5;

/// For each key template, when its current interval ends, and how many events that has had.
#[derive(Default)]
struct WarningLimiter(BTreeMap<String, (Moment, u64)>);

impl WarningLimiter {
    /// Counts an event. If it is to be logged, returns how many were left out since the last warning.
    fn record(&mut self, template: &str, now: Moment) -> Option<u64> {
        let (end, count) = self.0.entry(template.to_owned()).or_default();
        let mut suppressed = 0;
        if *end <= now {
            *end = now + INTERVAL;
            suppressed = std::mem::take(count).saturating_sub(WARNINGS_PER_INTERVAL);
        }
        *count += 1;
        (*count <= WARNINGS_PER_INTERVAL).then_some(suppressed)
    }
}

pub(super) fn warn_of_skip(error: &LockError) {
    let template = error.locked().map_or("", Locked::metric_label);
    let suppressed = SKIPS.get().lock().record(template, Moment::now());
    if let Some(suppressed) = suppressed {
        observe::jobs::warn_of_skipped_unfinished_work(error, suppressed);
    }
}

/// Warns with the key if `error` means that a call has waited in vain for work that is not done.
pub(crate) fn warn_if_timed_out(error: &LockError) {
    if let LockError::Busy { locked, had_wait: true, is_done: false, used_window: None, .. } = error {
        let suppressed = TIMEOUTS.get().lock().record(locked.metric_label(), Moment::now());
        if let Some(suppressed) = suppressed {
            observe::warn_of_timeout(locked, error, suppressed);
        }
    }
}

/// Counts a grant that took most of its wait. If it is to be logged, returns how many were left out before it.
pub(crate) fn count_slow_grant(locked: &Locked) -> Option<u64> {
    SLOW_GRANTS.get().lock().record(locked.metric_label(), Moment::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_skips_is_counted_in_the_next_warning_of_its_template() {
        let mut warnings = WarningLimiter::default();
        let now = Moment::now();
        let logged: Vec<_> = (0..500).filter_map(|_| warnings.record("cache", now)).collect();
        assert_eq!(logged, [0; 5]);
        assert_eq!(warnings.record("job", now), Some(0));
        assert_eq!(warnings.record("cache", now + INTERVAL), Some(495));
        assert_eq!(warnings.record("cache", now + INTERVAL), Some(0));
    }
}
