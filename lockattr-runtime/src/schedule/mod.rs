//! Cron schedules, and the `once_per` window of each scheduled time.

mod calendar;
mod parse;
#[cfg(test)]
mod tests;
mod window;
mod zone;

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;

pub(crate) use self::calendar::{Calendar, Due, MAX_SLEEP};
pub(crate) use self::window::Window;
use self::zone::ZoneSource;

const MAX_EXPRESSION_BYTES: usize = 1024;

/// The cron schedule of a job. [`LockBuilder::on_schedule`](crate::LockBuilder::on_schedule) starts the job at its times. Under
/// another scheduler, pass it to `once_per` or [`LockBuilder::once_per_schedule`](crate::LockBuilder::once_per_schedule).
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let locker = lockattr::Locker::connect("memory:").await?;
/// let nightly = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
/// locker.lock("backup").once_per_schedule(nightly).run(async |_held| println!("backing up")).await?;
/// # Ok(()) }
/// ```
///
/// An expression has the five fields of a crontab line, or six with the seconds first as in tokio-cron-scheduler, or is
/// a name such as `@daily`. If both day fields are restricted, five fields match either day and six match both. A prefix
/// may name the time zone, as in `CRON_TZ=Asia/Tokyo 30 2 * * *` or `TZ=UTC @daily`.
///
/// A time that a clock change skips counts from the moment of the change. A repeated hour counts once for a job with a
/// fixed time, and twice for one with `*` or a step in its time fields.
#[derive(Clone)]
pub struct Schedule(Arc<ZonedCrons>);

struct ZonedCrons {
    /// The expression, parsed with two different rules for daylight saving changes. The scheduled times are the union
    /// of both: the first runs a wildcard job twice in a repeated hour, and the second keeps its runs in a skipped
    /// hour.
    crons: [Cron; 2],
    zone: TimeZone,
    zone_source: ZoneSource,
}

/// The error for a cron expression or time zone that a [`Schedule`] cannot use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSchedule(String);

impl Schedule {
    /// Parses a cron expression in the time zone of its prefix, or else in UTC.
    ///
    /// The `CRON_TZ` environment variable does not choose the zone. If it differs from the system's, a warning is logged.
    ///
    /// # Errors
    ///
    /// Fails if the expression is invalid or has more than 366 days between runs. Without a prefix, it also fails if the
    /// host's zone would give it other times, since local time may have been meant. So `*/15 * * * *` is valid on every
    /// host, but `30 2 * * *` only on one that is on UTC all year.
    pub fn new(expression: &str) -> Result<Self, InvalidSchedule> {
        Self::parse_or_reuse(expression, None, None)
    }

    /// Parses a cron expression in an IANA time zone, such as `Europe/Helsinki` or `UTC`.
    ///
    /// `system` is the host's own zone, so **hosts in two zones each run the job**.
    ///
    /// # Errors
    ///
    /// Fails if the expression is invalid or has more than 366 days between runs, if its prefix names a different zone, or
    /// if the system's time zone database lacks the zone. UTC needs no database.
    pub fn with_time_zone(expression: &str, time_zone: &str) -> Result<Self, InvalidSchedule> {
        Self::parse_or_reuse(expression, Some(time_zone), None)
    }

    /// Returns `previous`, an earlier result for the same `text`, if its zone is still right. The zone is looked up
    /// again because the system's zone and its rules can change while a program runs.
    pub(crate) fn parse_or_reuse(
        text: &str,
        time_zone: Option<&str>,
        previous: Option<&Self>,
    ) -> Result<Self, InvalidSchedule> {
        if text.len() > MAX_EXPRESSION_BYTES {
            return Err(InvalidSchedule(format!(
                "a cron expression must be at most {MAX_EXPRESSION_BYTES} bytes"
            )));
        }
        let (prefix, expression) = parse::split_zone_prefix(text);
        let (zone, zone_source) = zone::choose(prefix, time_zone)?;
        match previous {
            Some(previous) if previous.0.zone == zone => Ok(previous.clone()),
            _ => Self::parse(expression, zone, zone_source),
        }
    }

    fn parse(expression: &str, zone: TimeZone, zone_source: ZoneSource) -> Result<Self, InvalidSchedule> {
        let crons = parse::parse_crons(expression)
            .map_err(|reason| InvalidSchedule(format!("invalid schedule {expression:?}: {reason}")))?;
        if matches!(zone_source, ZoneSource::System) {
            zone::require_times_of_utc(&crons[0], &zone)?;
        }
        let schedule = Self(Arc::new(ZonedCrons { crons, zone, zone_source }));
        if schedule.runs_at_least_yearly(Timestamp::now()) {
            return Ok(schedule);
        }
        Err(schedule.too_rare_error())
    }

    /// Returns the first scheduled time after `time`, or `None` if that is beyond the calendar's range.
    #[must_use]
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        self.next_run_after(time.try_into().ok()?)?.try_into().ok()
    }

    /// Returns the last scheduled time before `time`, or `None` if that is beyond the calendar's range. A scheduled time
    /// counts even if it is only a fraction of a second earlier.
    #[must_use]
    pub fn previous_before(&self, time: SystemTime) -> Option<SystemTime> {
        // The search ignores fractions of a second, so round up.
        let time = time.checked_add(Duration::from_nanos(999_999_999))?;
        self.previous_run_before(time.try_into().ok()?)?.try_into().ok()
    }

    /// Returns how long a call that starts now may wait before its scheduled time is over.
    #[must_use]
    pub fn max_wait(&self) -> Duration {
        self.window_at(Timestamp::now()).map_or(Duration::ZERO, |window| window.max_wait)
    }

    /// For the CLI: from the start of the window that `time` is in, until the calls in that window stop waiting.
    #[doc(hidden)]
    #[must_use]
    pub fn waiting_period_at(&self, time: SystemTime) -> Option<Range<SystemTime>> {
        let window = self.window_at(time.try_into().ok()?)?;
        Some(time - window.since_start..time + window.max_wait)
    }

    /// For the CLI's `job`: the scheduled time before that of a run that starts now, if its window began after `since`.
    #[doc(hidden)]
    #[must_use]
    pub fn missed_since(&self, since: SystemTime) -> Option<SystemTime> {
        let previous = self.previous_run_before(self.window_at(Timestamp::now())?.scheduled_time)?;
        let missed = SystemTime::try_from(previous).ok()?;
        let window_start = missed - self.window_at(previous)?.since_start;

        // Schedulers disagree on the times that a clock change skips or repeats, so none of those is missed.
        let hour = Duration::from_secs(3600);
        let is_regular = self.0.zone.to_offset(previous - hour) == self.0.zone.to_offset(previous + hour);
        (is_regular && since < window_start).then_some(missed)
    }

    /// The window of the scheduled time that a run belongs to if it starts now.
    pub(crate) fn current_window(&self) -> Result<Window, InvalidSchedule> {
        // Not while parsing, because a program may parse its configuration before it sets up logging.
        if self.0.zone_source.is_system() {
            zone::check_cron_tz(&self.0.zone);
        }
        self.window_at(Timestamp::now()).ok_or_else(|| self.too_rare_error())
    }

    fn too_rare_error(&self) -> InvalidSchedule {
        InvalidSchedule(format!(
            "the schedule `{self}` has more than 366 days between two runs, or never runs"
        ))
    }
}

impl PartialEq for Schedule {
    fn eq(&self, other: &Self) -> bool {
        self.0.crons == other.0.crons && self.0.zone == other.0.zone
    }
}

impl Eq for Schedule {}

/// Same as [`Schedule::new`].
impl FromStr for Schedule {
    type Err = InvalidSchedule;

    fn from_str(expression: &str) -> Result<Self, InvalidSchedule> {
        Self::new(expression)
    }
}

/// Prints the expression with its prefix. `{:#}` also prints a zone that was given to
/// [`with_time_zone`](Schedule::with_time_zone), so use that for a string that will be parsed again.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// # fn main() -> Result<(), lockattr::InvalidSchedule> {
/// let nightly = lockattr::Schedule::with_time_zone("30 2 * * *", "UTC")?;
/// assert_eq!(format!("{nightly}"), "30 2 * * *");
/// assert_eq!(format!("{nightly:#}"), "CRON_TZ=UTC 30 2 * * *");
/// # Ok(()) }
/// ```
impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0.zone_source {
            ZoneSource::Prefix(name) => write!(f, "CRON_TZ={name} ")?,
            ZoneSource::Argument(name) if f.alternate() => write!(f, "CRON_TZ={name} ")?,
            _ => {}
        }
        f.write_str(self.0.crons[0].as_str())
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schedule").field(&self.0.crons[0].as_str()).field(&self.0.zone.iana_name()).finish()
    }
}
