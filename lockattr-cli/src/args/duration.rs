//! The values of options that take a TIME.

use std::time::Duration;

pub(super) use lockattr::__cli::parse_duration;
use lockattr::Wait;

pub(super) fn parse_positive_duration(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| !time.is_zero())
        .ok_or_else(|| "must be greater than zero".to_owned())
}

/// The library has the same limit, but checks it only after connecting.
pub(super) fn parse_pause(text: &str) -> Result<Duration, String> {
    Some(parse_positive_duration(text)?)
        .filter(|time| *time <= Duration::from_hours(366 * 24))
        .ok_or_else(|| "a pause can last at most 366 days".to_owned())
}

pub(super) fn parse_wait(text: &str) -> Result<Wait, String> {
    match text {
        "forever" => Ok(Wait::Forever),
        _ => parse_duration(text).map(Wait::AtMost).map_err(|expected| expected + ", or `forever`"),
    }
}
