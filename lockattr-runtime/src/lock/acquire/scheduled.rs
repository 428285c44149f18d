//! Checks a call with a cron schedule against its scheduler and the store's clock. If they disagree, the call looks like
//! a duplicate of another run, and would be skipped in silence.

use std::time::{Duration, SystemTime};

use super::request::LockRequest;
use crate::error::Locked;
use crate::lease::FencingToken;
use crate::lock::state::queue::ExhaustedWindow;
use crate::observe::jobs;
use crate::schedule::{WINDOW_END_TOLERANCE, Window};
use crate::time::Moment;

/// A call that starts later than this after its scheduled time was probably meant for another time.
const MAX_START_DELAY: Duration = Duration::from_secs(15 * 60);
/// A token that is further from the time than this is not a time: a custom store may count its grants.
const MAX_PLAUSIBLE_SKEW: Duration = Duration::from_hours(30 * 24);
/// How long the response to a grant can take. The token is that much older than it looks.
const MAX_GRANT_LATENCY: Duration = Duration::from_secs(5);

pub(super) struct ScheduledCall<'a> {
    name: &'a Locked,
    window: &'a Window,
    started: Moment,
    is_catch_up: bool,
}

impl<'a> ScheduledCall<'a> {
    /// `None` if `request` has no schedule.
    pub(super) fn of(request: &'a LockRequest<'_>) -> Option<Self> {
        let window = request.options.schedule_window.as_deref()?;
        let is_catch_up = request.options.catch_up;
        Some(Self { name: &request.key_names[0], window, started: request.started, is_catch_up })
    }

    /// Whether `used` was used by the run for an earlier scheduled time.
    pub(super) fn is_for_earlier_time(&self, used: &ExhaustedWindow) -> bool {
        let Window { since_start, until_end, .. } = *self.window;
        let elapsed = since_start + self.started.until(used.ends_at);
        let length = since_start + until_end;
        let predates_window =
            used.run_age.is_none_or(|age| age > since_start + self.started.until(used.reported_at));
        let is_store_behind = elapsed < length / 2;
        // Just before a longer window, the store is asked about a period of that length, which reaches further back.
        let reaches_back = until_end < since_start && length < self.window.length;
        predates_window && (is_store_behind || reaches_back)
    }

    /// The length and the end of this call's window. Near a boundary, the store may be asked about a longer period.
    pub(super) fn window_length_and_end(&self, used: &ExhaustedWindow) -> (Duration, Moment) {
        let Window { length: period, since_start, until_end, .. } = *self.window;
        let length = period.min(since_start + until_end);
        let reaches_ahead = since_start < until_end && length < period;
        (length, if reaches_ahead { used.ends_at.min(self.started + until_end) } else { used.ends_at })
    }

    /// Warns of the likeliest mistake, if any, behind a call that did not get its key.
    pub(super) fn warn_if_skip_is_suspicious(&self, used: Option<&ExhaustedWindow>) {
        let skew = used.map(|used| self.skew_shown_by(used)).filter(|skew| *skew > self.window.allowance);
        if let Some(skew) = skew {
            jobs::warn_of_clock_skew(self.name, skew, self.window.allowance);
        } else if let Some(used) = used.filter(|used| self.was_used_with_other_schedule(used)) {
            jobs::warn_of_other_schedule(self.name, used.last_holder.as_deref());
        } else if self.window.since_scheduled_time > MAX_START_DELAY && !self.is_catch_up {
            jobs::warn_of_late_start(self.name, self.window.since_scheduled_time);
        }
    }

    fn was_used_with_other_schedule(&self, used: &ExhaustedWindow) -> bool {
        let Some(theirs) = used.run_window_ends_at.filter(|_| !self.window.is_near_boundary) else {
            return false;
        };
        // A run that started early has requested the previous window's length, if that is longer.
        let after_early_start = used.ends_at + self.window.previous_length.saturating_sub(self.window.length);
        let differs = |ours: Moment| theirs.since(ours).max(ours.since(theirs)) > WINDOW_END_TOLERANCE;
        differs(used.ends_at) && differs(after_early_start)
    }

    /// A new token is the store's time in microseconds, so a call that runs the job can detect skew too.
    pub(super) fn warn_if_token_shows_skew(&self, token: FencingToken, now: SystemTime) {
        let here = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let there = Duration::from_micros(token.get());
        let skew = there.saturating_sub(here).max(here.saturating_sub(there + MAX_GRANT_LATENCY));
        if self.window.allowance < skew && skew < MAX_PLAUSIBLE_SKEW {
            jobs::warn_of_clock_skew(self.name, here.abs_diff(there), self.window.allowance);
        }
    }

    /// The least difference between the clocks that explains when the store's window ends.
    fn skew_shown_by(&self, used: &ExhaustedWindow) -> Duration {
        let Window { length, since_start, until_end, .. } = *self.window;
        // The store's windows repeat every `length` from the nearer end of this one.
        let until_store_end = self.started.until(used.ends_at);
        let distance = if since_start < until_end {
            since_start + until_store_end
        } else {
            until_end.abs_diff(until_store_end)
        };
        let phase = u64::try_from(distance.as_nanos() % length.as_nanos().max(1))
            .map_or(Duration::ZERO, Duration::from_nanos);
        phase.min(length.saturating_sub(phase)).saturating_sub(used.round_trip)
    }
}
