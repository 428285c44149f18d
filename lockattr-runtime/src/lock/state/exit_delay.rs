//! Counts the process's reasons to delay an exit, so that the exit hook can check for them without locking.

use std::sync::atomic::{AtomicUsize, Ordering};

/// A forked child inherits its parent's count, which at worst makes its hook look for releases in vain.
static COUNT: AtomicUsize = AtomicUsize::new(0);

/// While one of these exists, the exit hook looks for releases to wait for.
pub(crate) struct ExitDelay {
    /// Cleared once a shutdown has waited for the release in vain. The hook then only warns of an unrecorded success.
    pub(super) should_wait: bool,
}

impl ExitDelay {
    pub(crate) fn register() -> Self {
        COUNT.fetch_add(1, Ordering::AcqRel);
        Self { should_wait: true }
    }

    pub(crate) fn is_any_registered() -> bool {
        COUNT.load(Ordering::Acquire) > 0
    }
}

impl Drop for ExitDelay {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Ordering::AcqRel);
    }
}
