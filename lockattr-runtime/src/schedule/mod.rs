//! Cron schedules, and the `once_per` window of each scheduled time.

#[cfg(test)]
mod tests;
mod window;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Year};
use jiff::Timestamp;
use jiff::tz::TimeZone;

pub(crate) use self::window::Window;

const MAX_EXPRESSION_BYTES: usize = 1024;

/// The cron schedule of a job, for [`LockBuilder::once_per_schedule`](crate::LockBuilder::once_per_schedule).
///
/// An expression has the five fields of a crontab line, or six with the seconds first as in tokio-cron-scheduler, or is
/// a name such as `@daily`. If both day fields are restricted, five fields match either day and six match both.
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
}

/// The error for a cron expression or time zone that a [`Schedule`] cannot use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidSchedule(String);

impl Schedule {
    /// Parses a cron expression in the system's time zone, as cron does.
    ///
    /// # Errors
    ///
    /// Fails if the expression is invalid or has more than 366 days between runs, or if `TZ` names an unknown zone.
    pub fn new(expression: &str) -> Result<Self, InvalidSchedule> {
        let zone = match TimeZone::try_system() {
            Ok(zone) => zone,
            // Default to UTC, as libc does in a container without `/etc/localtime`.
            Err(_) if std::env::var_os("TZ").is_none() => TimeZone::UTC,
            Err(_) => {
                return Err(InvalidSchedule(
                    "`TZ` names an unknown time zone; correct it, or install tzdata".into(),
                ));
            }
        };
        Self::parse(expression, zone)
    }

    /// Parses a cron expression in an IANA time zone, such as `Europe/Helsinki` or `UTC`.
    ///
    /// # Errors
    ///
    /// Same as [`new`](Self::new), and fails if the system's time zone database lacks the zone.
    pub fn with_time_zone(expression: &str, time_zone: &str) -> Result<Self, InvalidSchedule> {
        let zone = TimeZone::get(time_zone).map_err(|_| {
            InvalidSchedule(format!(
                "unknown time zone {time_zone:?}; use a name such as `Europe/Helsinki` or `UTC`, and check that tzdata is \
                 installed"
            ))
        })?;
        Self::parse(expression, zone)
    }

    fn parse(expression: &str, zone: TimeZone) -> Result<Self, InvalidSchedule> {
        if expression.len() > MAX_EXPRESSION_BYTES {
            return Err(InvalidSchedule(format!(
                "a cron expression must be at most {MAX_EXPRESSION_BYTES} bytes"
            )));
        }
        let invalid =
            |reason: &dyn fmt::Display| InvalidSchedule(format!("invalid schedule {expression:?}: {reason}"));
        let expression = if expression.trim() == "@midnight" { "@daily" } else { expression };
        let matches_both_days = match expression.split_whitespace().collect::<Vec<_>>()[..] {
            [name] if name.starts_with('@') => false,
            // Cron requires both day fields to match if either starts with `*`, even if it is a step such as `*/2`.
            [_, _, day, _, weekday] => day.starts_with('*') || weekday.starts_with('*'),
            [_, _, _, _, _, _] => true,
            _ => {
                return Err(invalid(
                    &"expected five or six fields such as `30 2 * * *`, or a name such as `@daily`",
                ));
            }
        };
        let parse = |rule| {
            let parser =
                CronParser::builder().year(Year::Disallowed).sloppy_ranges(true).fixed_time_rule(rule);
            parser.dom_and_dow(matches_both_days).build().parse(expression).map_err(|error| invalid(&error))
        };
        let crons = [parse(FixedTimeRule::NoWildcard)?, parse(FixedTimeRule::All)?];
        let schedule = Self(Arc::new(ZonedCrons { crons, zone }));
        if schedule.runs_at_least_yearly(Timestamp::now()) {
            return Ok(schedule);
        }
        Err(schedule.too_rare_error())
    }

    /// Returns how long a call that starts now may wait before its scheduled time is over.
    #[must_use]
    pub fn max_wait(&self) -> Duration {
        self.current_window().map_or(Duration::ZERO, |window| window.max_wait)
    }

    /// The window of the scheduled time that a run belongs to if it starts now.
    pub(crate) fn current_window(&self) -> Result<Window, InvalidSchedule> {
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

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.crons[0].as_str())
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schedule").field(&self.0.crons[0].as_str()).field(&self.0.zone.iana_name()).finish()
    }
}
