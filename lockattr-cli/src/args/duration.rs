//! The values of options that take a TIME.

use std::ffi::OsStr;
use std::panic;
use std::time::Duration;

use clap::{ArgMatches, Id};
use lockattr::Wait;

/// Returns a warning for each duration option that uses the unit `M`. It means months, but most people who type it mean
/// minutes.
pub(super) fn month_unit_warnings(options: &ArgMatches) -> Vec<String> {
    let has_months = |id: &&Id| {
        let id = id.as_str();
        let is_time = options.try_get_one::<Duration>(id).is_ok()
            || options.try_get_one::<Wait>(id).is_ok()
            || id == "once_per";
        let mut values = options.get_raw(id).into_iter().flatten().filter_map(OsStr::to_str);
        is_time && values.any(|text| text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M"))
    };
    let warning = |id: &Id| {
        format!(
            "in --{}, `M` means months; write `m` for minutes, or `months`",
            id.as_str().replace('_', "-")
        )
    };
    options.ids().filter(has_months).map(warning).collect()
}

pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => parse_with_units(text),
    };
    parsed.ok_or_else(|| {
        "expected a number of seconds, or a duration such as `500ms`, `90s` or `1h 30m`".to_owned()
    })
}

/// humantime panics if fractions add up to exactly the second that overflows a `Duration`. Arguments are parsed before
/// any thread starts, so the silent hook hides no other panic.
fn parse_with_units(text: &str) -> Option<Duration> {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let parsed = panic::catch_unwind(|| humantime::parse_duration(text));
    panic::set_hook(hook);

    parsed.ok()?.ok()
}

pub(super) fn parse_positive_duration(text: &str) -> Result<Duration, String> {
    Some(parse_duration(text)?)
        .filter(|time| !time.is_zero())
        .ok_or_else(|| "must be greater than zero".to_owned())
}

/// The library has the same limit, but checks it only after connecting.
pub(super) fn parse_pause(text: &str) -> Result<Duration, String> {
    Some(parse_positive_duration(text)?)
        .filter(|time| *time <= Duration::from_secs(366 * 24 * 3600))
        .ok_or_else(|| "a pause can last at most 366 days".to_owned())
}

pub(super) fn parse_wait(text: &str) -> Result<Wait, String> {
    match text {
        "forever" => Ok(Wait::Forever),
        _ => parse_duration(text).map(Wait::AtMost).map_err(|expected| expected + ", or `forever`"),
    }
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::args::Arguments;

    #[test]
    fn a_capital_m_warns_in_every_duration_option() {
        let warnings = |option: &str| {
            let words = ["lockattr", "run", "--url=sqlite:k", "-k", "5M", "--label=5M", option, "--", "true"];
            Arguments::parse_and_validate(&words.map(OsString::from)).unwrap().warnings
        };
        for option in ["wait", "expires", "lock-delay", "min-hold", "max-hold", "once-per", "kill-after"] {
            assert_eq!(warnings(&format!("--{option}=5m")), [""; 0]);
            for time in ["5M", "5 M", "1h5M30s", "0.5M"] {
                let warnings = warnings(&format!("--{option}={time}"));
                assert!(warnings[0].contains(option) && warnings[0].contains("`M`"), "{warnings:?}");
            }
        }
        for (text, seconds) in [("5m", 300), ("5min", 300), ("1M", 2_630_016), ("2 months", 5_260_032)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn durations_parse_as_seconds_or_with_units() {
        for (text, millis) in
            [("90", 90_000), ("0.5", 500), ("500ms", 500), ("1m 30s", 90_000), ("1d", 86_400_000)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "soon", "-1", "nan", "inf", "1e400", "10 bananas"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert_eq!(parse_wait("forever"), Ok(Wait::Forever));
    }
}
