//! The warning that a failed acquisition may have used its `once_per` window.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use super::StoreError;
use super::display::format_causes;

/// The feature name in the `Unsupported` error of a store that cannot reopen windows.
pub(crate) const REOPEN_FEATURE_NAME: &str = "reopening `once_per` windows";

pub(crate) const WINDOW_MAY_BE_USED_WARNING: &str = "this attempt may have used its window: if a retry is rejected although the log shows no run, \
    reopen the window, in the same store and prefix, with `lockattr reopen KEY` or `Locker::reopen`";

/// Wraps the last failure of an acquisition in the warning that its `once_per` window may have been used. The chain of
/// causes is preserved.
pub(crate) fn add_window_warning(failure: &Arc<StoreError>) -> StoreError {
    StoreError::unknown(WindowMayBeUsedError(Arc::clone(failure))).with_retry_policy_of(failure)
}

#[derive(Debug)]
struct WindowMayBeUsedError(Arc<StoreError>);

impl fmt::Display for WindowMayBeUsedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {WINDOW_MAY_BE_USED_WARNING}", format_causes(&self.0))
    }
}

impl Error for WindowMayBeUsedError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}
