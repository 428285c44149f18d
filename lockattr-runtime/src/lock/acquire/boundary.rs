//! A call that arrives just before a `once_per` boundary has come for the window that is about to open.
//!
//! Invariant: only a call that finds its window used waits. Otherwise a call at 23:59:59 would use up tomorrow's.

use std::time::Duration;

use super::acquisition::Acquisition;
#[cfg(feature = "cron")]
use super::scheduled::ScheduledCall;
use crate::time::Moment;

/// A call is early if the next window opens within a twentieth of its length, and within this.
const MAX_EARLINESS: Duration = Duration::from_secs(2);
/// A store with a coarse clock may still report the old window after the first wait.
const MAX_WAITS: u8 = 3;
/// Stores round the time that is left.
const ROUNDING: Duration = Duration::from_millis(2);

impl Acquisition<'_> {
    /// When to attempt again, if the call has found its window used, and is early for the next.
    pub(super) fn imminent_window(&self) -> Option<Moment> {
        // A schedule's windows open early by themselves.
        #[cfg(feature = "cron")]
        if ScheduledCall::of(&self.request).is_some() {
            return None;
        }
        let window = self.history.blocked_by.as_ref()?.1.window.as_deref()?;
        let margin = (self.request.options.once_per? / 20).min(MAX_EARLINESS);
        // A run that has just started was for the same occasion as this call.
        let is_early = self.waits_for_next_window < MAX_WAITS
            && window.ends_at <= window.reported_at + margin
            && window.run_age.is_some_and(|age| age > margin * 10);
        is_early.then(|| window.ends_at + ROUNDING)
    }
}
