//! What the release of a hold must record: whether its run has succeeded, and its minimum hold.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::HeldState;
use super::validity::Status;
use crate::error::LossCause;
use crate::observe;

pub(super) struct Outcome {
    /// How long the key stays unavailable, even if the lock is released sooner.
    min_hold: Option<Duration>,
    /// Whether the run has reported that it succeeded. `None` if it records no outcome.
    has_succeeded: Option<AtomicBool>,
    pub(super) is_success_unrecorded: AtomicBool,
}

impl Outcome {
    pub(super) fn new(min_hold: Option<Duration>, is_recorded: bool) -> Self {
        Self {
            min_hold,
            has_succeeded: is_recorded.then(AtomicBool::default),
            is_success_unrecorded: AtomicBool::new(false),
        }
    }
}

impl HeldState {
    /// Whether this is a `rerun_failed` run that has not reported success, and so counts as failed if it ends now.
    pub(crate) fn would_count_as_failed_run(&self) -> bool {
        self.reruns_failed() && !self.has_reported_success()
    }

    /// Whether the run has reported a success that its release must record.
    pub(crate) fn has_reported_success(&self) -> bool {
        self.outcome.has_succeeded.as_ref().is_some_and(|succeeded| succeeded.load(Ordering::Acquire))
            && !self.shutdown.needs_rerun.load(Ordering::Acquire)
    }

    /// Whether the release does more than free the key: it starts a minimum hold, or decides whether the run is repeated.
    pub(crate) fn depends_on_release(&self) -> bool {
        self.outcome.min_hold.is_some() || self.reruns_failed()
    }

    /// Whether leaving the lease to expire now would lose a success, or cut the minimum hold short.
    pub(crate) fn needs_release(&self) -> bool {
        let outlasts_lease = |min_hold| self.acquired_at() + min_hold > self.validity().deadline();
        // A body that `max_hold` has stopped gets no minimum hold.
        let is_stopped = self.cached_status() == Status::Lost(LossCause::MaxHold);
        self.has_reported_success() || !is_stopped && self.min_hold().is_some_and(outlasts_lease)
    }

    pub(crate) fn reruns_failed(&self) -> bool {
        self.outcome.has_succeeded.is_some() && !self.owner().is_reporting()
    }

    pub(crate) fn mark_success(&self) {
        self.outcome.has_succeeded.iter().for_each(|succeeded| succeeded.store(true, Ordering::Release));
    }

    pub(crate) fn report_success_not_recorded(&self) {
        self.outcome.is_success_unrecorded.store(true, Ordering::Release);
        observe::log_success_not_recorded(self.first_key_name(), self.store.name(), self.reruns_failed());
    }

    /// The minimum hold that applies if the lock is released now. A failed `rerun_failed` run has none.
    pub(crate) fn min_hold(&self) -> Option<Duration> {
        self.outcome.min_hold.filter(|_| !self.would_count_as_failed_run())
    }
}
