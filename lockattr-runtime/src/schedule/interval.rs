//! Times at a fixed distance from each other. They count from the Unix epoch, so that all hosts agree on them.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;

use super::parse_duration;
use super::window::MAX_WINDOW;

/// Both values are seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Interval {
    period: i64,
    offset: i64,
}

impl Interval {
    pub(super) fn new(period: Duration, offset: Duration) -> Result<Self, String> {
        let seconds =
            |time: Duration| i64::try_from(time.as_secs()).ok().filter(|_| time.subsec_nanos() == 0);
        let whole_period = seconds(period).filter(|_| !period.is_zero() && period <= MAX_WINDOW);
        match (whole_period, seconds(offset).filter(|_| offset < period)) {
            (Some(period), Some(offset)) => Ok(Self { period, offset }),
            (None, _) => {
                Err(format!("the period is {period:?}, but must be whole seconds, from 1 s to 366 days"))
            }
            (_, None) => {
                Err(format!("the offset is {offset:?}, but must be whole seconds, and less than the period"))
            }
        }
    }

    /// Returns `None` unless `expression` starts with `@every`.
    pub(super) fn parse(expression: &str) -> Option<Result<Self, String>> {
        let (name, rest) = expression.trim_start().split_at_checked("@every".len())?;
        name.eq_ignore_ascii_case("@every").then(|| {
            let (period, offset) = rest.split_once('+').unwrap_or((rest, "0"));
            Self::new(parse_duration(period.trim())?, parse_duration(offset.trim())?)
        })
    }

    /// The last time that is not after `second`.
    fn latest(self, second: i64) -> i64 {
        second - (second - self.offset).rem_euclid(self.period)
    }

    pub(super) fn next_after(self, time: Timestamp) -> Option<Timestamp> {
        Timestamp::from_second(self.latest(time.as_second()) + self.period).ok()
    }

    pub(super) fn previous_before(self, time: Timestamp) -> Option<Timestamp> {
        Timestamp::from_second(self.latest(time.as_second() - 1)).ok()
    }
}

impl fmt::Display for Interval {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("@every")?;
        for (prefix, time) in
            [(" ", self.period), (" +", self.offset)].into_iter().filter(|(_, time)| *time > 0)
        {
            f.write_str(prefix)?;
            let parts =
                [(time / 86_400, 'd'), (time / 3600 % 24, 'h'), (time / 60 % 60, 'm'), (time % 60, 's')];
            for (count, unit) in parts.into_iter().filter(|(count, _)| *count > 0) {
                write!(f, "{count}{unit}")?;
            }
        }
        Ok(())
    }
}
