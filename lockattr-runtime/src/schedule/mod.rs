//! Schedules, and the `once_per` window of each scheduled time.

mod calendar;
mod duration;
mod interval;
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
pub use self::duration::parse_duration;
use self::interval::Interval;
pub(crate) use self::window::{WINDOW_END_TOLERANCE, Window};
use self::zone::ZoneSource;

const MAX_EXPRESSION_BYTES: usize = 1024;

/// The times of a job: a cron expression, or an [interval](Self::every).
///
/// [`LockBuilder::on_schedule`](crate::LockBuilder::on_schedule) starts the job at its times. Under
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
pub struct Schedule(Arc<ZonedTimes>);

struct ZonedTimes {
    times: Times,
    zone: TimeZone,
    zone_source: ZoneSource,
}

#[derive(PartialEq)]
enum Times {
    /// The expression, parsed with two different rules for daylight saving changes. The scheduled times are the union
    /// of both: the first runs a wildcard job twice in a repeated hour, and the second keeps its runs in a skipped
    /// hour.
    Cron(Box<[Cron; 2]>),
    Every(Interval),
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cron(crons) => f.write_str(crons[0].as_str()),
            Self::Every(interval) => interval.fmt(f),
        }
    }
}

/// The error for a cron expression, interval or time zone that a [`Schedule`] cannot use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSchedule(String);

impl InvalidSchedule {
    fn of(expression: &str, reason: &str) -> Self {
        Self(format!("invalid schedule {expression:?}: {reason}"))
    }
}

impl Schedule {
    /// Parses a cron expression in the time zone of its prefix, or else in UTC. It also parses an interval, such as
    /// `@every 90m`, which may have an [offset](Self::every_with_offset) after a plus sign, as in `@every 1h +5m`.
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

    /// Creates a schedule whose times are `period` apart.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::Schedule;
    /// let schedule = Schedule::every(Duration::from_mins(90))?;
    /// assert_eq!(schedule, "@every 90m".parse()?);
    /// # Ok::<_, lockattr::InvalidSchedule>(())
    /// ```
    ///
    /// The times count from the Unix epoch, and not from the start of the process, so all instances agree on them. They
    /// ignore time zones and daylight saving time.
    ///
    /// # Errors
    ///
    /// Fails unless `period` is whole seconds, from one second to 366 days.
    #[doc(alias = "interval")]
    pub fn every(period: Duration) -> Result<Self, InvalidSchedule> {
        Self::every_with_offset(period, Duration::ZERO)
    }

    /// Like [`every`](Self::every), with each time later by `offset`.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::Schedule;
    /// // The epoch was a Thursday, so this is every second Monday at 03:00 UTC.
    /// let payroll = Schedule::every_with_offset(Duration::from_hours(14 * 24), Duration::from_hours(4 * 24 + 3))?;
    /// assert_eq!(payroll.to_string(), "@every 14d +4d3h");
    /// # Ok::<_, lockattr::InvalidSchedule>(())
    /// ```
    ///
    /// # Errors
    ///
    /// Also fails unless `offset` is whole seconds, and less than `period`.
    pub fn every_with_offset(period: Duration, offset: Duration) -> Result<Self, InvalidSchedule> {
        Interval::new(period, offset).map(Self::from_interval).map_err(InvalidSchedule)
    }

    fn from_interval(interval: Interval) -> Self {
        let times = Times::Every(interval);
        Self(Arc::new(ZonedTimes { times, zone: TimeZone::UTC, zone_source: ZoneSource::None }))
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
        if let Some(interval) = Interval::parse(expression) {
            prefix.into_iter().chain(time_zone).try_for_each(zone::require_utc)?;
            return interval
                .map(Self::from_interval)
                .map_err(|reason| InvalidSchedule::of(expression, &reason));
        }
        let (zone, zone_source) = zone::choose(prefix, time_zone)?;
        match previous {
            Some(previous) if previous.0.zone == zone => Ok(previous.clone()),
            _ => Self::parse(expression, zone, zone_source),
        }
    }

    fn parse(expression: &str, zone: TimeZone, zone_source: ZoneSource) -> Result<Self, InvalidSchedule> {
        let crons =
            parse::parse_crons(expression).map_err(|reason| InvalidSchedule::of(expression, &reason))?;
        if matches!(zone_source, ZoneSource::System) {
            zone::require_times_of_utc(&crons[0], &zone)?;
        }
        let schedule = Self(Arc::new(ZonedTimes { times: Times::Cron(Box::new(crons)), zone, zone_source }));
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
        let hour = Duration::from_hours(1);
        let is_regular = self.0.zone.to_offset(previous - hour) == self.0.zone.to_offset(previous + hour);
        (is_regular && since < window_start).then_some(missed)
    }

    /// The window of the scheduled time that a run belongs to if it starts `now`.
    pub(crate) fn current_window(&self, now: Timestamp) -> Result<Window, InvalidSchedule> {
        // Not while parsing, because a program may parse its configuration before it sets up logging.
        if self.0.zone_source.is_system() {
            zone::check_cron_tz(&self.0.zone);
        }
        self.window_at(now).ok_or_else(|| self.too_rare_error())
    }

    fn too_rare_error(&self) -> InvalidSchedule {
        InvalidSchedule(format!(
            "the schedule `{self}` has more than 366 days between two runs, or never runs"
        ))
    }
}

impl PartialEq for Schedule {
    fn eq(&self, other: &Self) -> bool {
        self.0.times == other.0.times && self.0.zone == other.0.zone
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
        self.0.times.fmt(f)
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schedule").field(&self.0.times.to_string()).field(&self.0.zone.iana_name()).finish()
    }
}
