//! The default wait and lease of a scheduled job, for `on_schedule` and the CLI's `job`.

use std::time::Duration;

use crate::options::Wait;

/// Waiting until the next run would hide a wrong address for a day, and could start a nightly job at noon.
const WAIT_MARGIN: Duration = Duration::from_hours(1);
const MAX_DEFAULT_LEASE: Duration = Duration::from_mins(5);

/// The options that decide a job's timeouts. Not part of the public API.
#[derive(Clone, Copy, Debug)]
pub struct JobTimeouts {
    /// The wait, if the user has named it.
    pub wait: Option<Wait>,
    /// The lease that the user has named, or else the one of an ordinary lock.
    pub expires: Duration,
    /// Whether `expires` must stay as it is, because the user has named it, or a standby needs it to end soon.
    pub keeps_expires: bool,
    /// The job's `max_hold`.
    pub max_hold: Option<Duration>,
    /// The locker's `lock_delay`.
    pub lock_delay: Duration,
}

impl JobTimeouts {
    /// Returns the wait, before the schedule caps it. By default, it outlasts a run that hangs or crashes.
    #[must_use]
    pub fn wait(&self) -> Wait {
        let until_rerun = [self.max_hold.unwrap_or_default(), self.expires, self.lock_delay];
        self.wait
            .unwrap_or_else(|| until_rerun.into_iter().fold(WAIT_MARGIN, Duration::saturating_add).into())
    }

    /// Returns the lease, given the longest wait that the schedule allows.
    ///
    /// Nobody takes over a run that is not repeated, so a short lease would only expose it to the store's outages. It must
    /// still expire early in the wait of the standbys, which report a crash.
    #[must_use]
    pub fn expires(&self, max_wait: Duration) -> Duration {
        let tenth = Duration::from_secs(self.wait().limit().min(max_wait).as_secs() / 10);
        if self.keeps_expires { self.expires } else { self.expires.max(tenth.min(MAX_DEFAULT_LEASE)) }
    }
}
