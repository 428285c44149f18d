//! The `once_per` window of each scheduled time.
//!
//! A store only knows a length and an offset, which divide its own clock into equal periods. The client derives both
//! from the scheduled times around the call.
//!
//! Invariant: while the clocks differ by at most the allowance, the store's current period covers the whole window that
//! the store's clock is in.

use std::time::Duration;

use jiff::{Timestamp, ZonedDateTime};

use super::{Schedule, Times};

/// How early a run may start and still count for a scheduled time.
pub(super) const MAX_EARLY_START: Duration = Duration::from_secs(30);
pub(super) const MAX_WINDOW: Duration = Duration::from_hours(366 * 24);
/// The longest allowed time between two runs: a leap year, plus two hours for daylight saving changes.
const MAX_GAP_BETWEEN_RUNS: Duration = MAX_WINDOW.saturating_add(Duration::from_hours(2));
/// Stores round the end of a window by up to this much.
pub(crate) const WINDOW_END_TOLERANCE: Duration = Duration::from_millis(2);
/// Weekdays and leap years repeat after this many years.
const CALENDAR_CYCLE_YEARS: u32 = 28;

/// The `once_per` window of one scheduled time, by this host's clock at the time of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) scheduled_time: Timestamp,
    pub(crate) length: Duration,
    pub(crate) offset: Duration,
    /// How long a caller may wait for the lock without reaching the next window, even if the store's clock is slightly
    /// ahead.
    pub(crate) max_wait: Duration,
    /// A window starts shortly before its scheduled time.
    pub(crate) since_start: Duration,
    pub(crate) until_end: Duration,
    pub(crate) previous_length: Duration,
    /// Zero if the call is early.
    pub(crate) since_scheduled_time: Duration,
    /// How far the store's clock may be from this host's: the smaller of the early starts allowed at the two ends.
    pub(crate) allowance: Duration,
    /// Whether the store's clock may be in the adjacent window. If so, `length` is that of the longer of the two
    /// windows, and `offset` puts the start of a period on their boundary.
    pub(crate) is_near_boundary: bool,
}

impl Schedule {
    pub(super) fn window_at(&self, now: Timestamp) -> Option<Window> {
        let next = self.next_run_after(now)?;
        let latest = self.previous_run_before(next)?;
        let (current, next) = if now < window_start(latest, next) {
            (latest, next)
        } else {
            (next, self.next_run_after(next)?)
        };
        if duration_between(current, next) > MAX_GAP_BETWEEN_RUNS {
            return None;
        }
        let previous = self.previous_run_before(current)?;
        let (start, next_start) = (window_start(previous, current), window_start(current, next));
        let end = next_start.min(start + MAX_WINDOW);
        let end_allowance = allowed_early_start(current, next);

        // A period that is shorter than the window which the store's clock is in could miss that window's run.
        let (is_near_start, is_near_end) = (now < current, now >= next_start - end_allowance);
        let previous_start = window_start(self.previous_run_before(previous)?, previous);
        let previous_length = duration_between(previous_start, start).min(MAX_WINDOW);
        let (boundary, neighbor_length) = if is_near_start {
            (start, previous_length)
        } else if is_near_end {
            let next_end = window_start(next, self.next_run_after(next)?);
            (next_start, duration_between(next_start, next_end))
        } else {
            (start, Duration::ZERO)
        };
        let length = duration_between(start, end).max(neighbor_length).min(MAX_WINDOW);
        let offset = duration_between(Timestamp::UNIX_EPOCH, boundary).as_millis() % length.as_millis();
        let until_end = duration_between(now.min(end), end);
        Some(Window {
            scheduled_time: current,
            length,
            offset: Duration::from_millis(offset.try_into().ok()?),
            max_wait: until_end.saturating_sub(end_allowance),
            since_start: duration_between(start, now),
            until_end,
            previous_length,
            since_scheduled_time: duration_between(current.min(now), now),
            allowance: allowed_early_start(previous, current).min(end_allowance),
            is_near_boundary: is_near_start || is_near_end,
        })
    }

    /// The window of the scheduled `time`. `None` if a call that starts `now` could use another time's.
    pub(crate) fn window_for(&self, time: Timestamp, now: Timestamp) -> Option<Window> {
        self.window_at(now).filter(|window| window.scheduled_time == time && !window.max_wait.is_zero())
    }

    /// The last scheduled time that has passed.
    pub(crate) fn latest_run_at(&self, now: Timestamp) -> Option<Timestamp> {
        self.previous_run_before(self.next_run_after(now)?)
    }

    /// Whether the gaps between runs fit in a window, sampled once in each year of a calendar cycle.
    pub(super) fn runs_at_least_yearly(&self, from: Timestamp) -> bool {
        let gap_around = |time| {
            let next = self.next_run_after(time)?;
            Some(duration_between(self.previous_run_before(next)?, next))
        };
        (0..CALENDAR_CYCLE_YEARS)
            .all(|year| gap_around(from + MAX_WINDOW * year).is_some_and(|gap| gap <= MAX_GAP_BETWEEN_RUNS))
    }

    pub(super) fn next_run_after(&self, time: Timestamp) -> Option<Timestamp> {
        let crons = match &self.0.times {
            Times::Cron(crons) => crons,
            Times::Every(interval) => return interval.next_after(time),
        };
        let time = self.to_schedule_time_zone(time)?;
        let [one, other] = crons.each_ref().map(|cron| cron.find_next_occurrence(&time, false).ok());
        Some(one?.timestamp().min(other?.timestamp()))
    }

    pub(super) fn previous_run_before(&self, time: Timestamp) -> Option<Timestamp> {
        let crons = match &self.0.times {
            Times::Cron(crons) => crons,
            Times::Every(interval) => return interval.previous_before(time),
        };
        let time = self.to_schedule_time_zone(time)?;
        let [one, other] = crons.each_ref().map(|cron| cron.find_previous_occurrence(&time, false).ok());
        Some(one?.timestamp().max(other?.timestamp()))
    }

    fn to_schedule_time_zone(&self, time: Timestamp) -> Option<ZonedDateTime> {
        Some(Timestamp::from_second(time.as_second()).ok()?.to_zoned_datetime(self.0.zone.clone()))
    }
}

/// The start of the window of the scheduled time `current`.
fn window_start(previous: Timestamp, current: Timestamp) -> Timestamp {
    current - allowed_early_start(previous, current)
}

/// How long before the scheduled time `current` a run may start and still count for it. This is at most a quarter of
/// the time since `previous`, so that late runs for `previous` keep most of it.
fn allowed_early_start(previous: Timestamp, current: Timestamp) -> Duration {
    (duration_between(previous, current) / 4).min(MAX_EARLY_START)
}

pub(super) fn duration_between(one: Timestamp, other: Timestamp) -> Duration {
    other.duration_since(one).unsigned_abs()
}
