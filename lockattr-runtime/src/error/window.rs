//! The warning that a failed acquisition may have used its `once_per` window.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use super::StoreError;
use super::text::causes;

/// The feature name in the `Unsupported` error of a store that cannot reopen windows.
pub(crate) const REOPENING: &str = "reopening `once_per` windows";

pub(crate) const MAY_BE_USED: &str = "this attempt may have used the `once_per` window: if a retry is rejected although the job has not run, \
    reopen the window with `lockattr reopen KEY` or `Locker::reopen`";

/// Adds the warning to the last failure of an acquisition, preserving its chain of causes.
pub(crate) fn window_may_be_used(failure: &Arc<StoreError>) -> StoreError {
    StoreError::unknown(MayBeUsed(Arc::clone(failure))).retried_like(failure)
}

#[derive(Debug)]
struct MayBeUsed(Arc<StoreError>);

impl fmt::Display for MayBeUsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {MAY_BE_USED}", causes(&self.0))
    }
}

impl Error for MayBeUsed {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        self.0.source()
    }
}
