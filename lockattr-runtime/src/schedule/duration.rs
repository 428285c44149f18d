//! Durations as people write them, in `@every` and in the CLI's options.

use std::time::Duration;

use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

const EXPECTED: &str = "expected a number of seconds, or a duration such as `500ms`, `90s`, `1h 30m` or `30d` (largest \
    unit first, `m` for minutes, whole days, no months or years)";

/// Parses a number of seconds, or a duration with units.
///
/// # Errors
///
/// Fails with a description of the valid forms.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let parsed = match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        // jiff would read `1,500ms` as 1.5 ms, and the time of day `02:30:00` as a length.
        Err(_) if text.contains([',', ':']) => None,
        Err(_) => parse_with_units(text).ok(),
    };
    parsed.ok_or_else(|| EXPECTED.to_owned())
}

/// Fails for a negative duration, and for months and years, which have no fixed length.
fn parse_with_units(text: &str) -> Result<Duration, jiff::Error> {
    SpanParser::new().parse_span(text.trim())?.to_duration(SpanRelativeTo::days_are_24_hours())?.try_into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn months_years_and_ambiguous_spellings_are_refused() {
        for text in ["5M", "5 M", "1h5M30s", "0.5M", "2 months", "1mo", "1y", "1,500ms", "02:30:00", "P1M"] {
            assert_eq!(parse_duration(text), Err(EXPECTED.to_owned()), "{text}");
        }
    }

    #[test]
    fn durations_parse_as_seconds_or_with_units() {
        for (text, millis) in [
            ("90", 90_000),
            ("0.5", 500),
            ("500ms", 500),
            ("1m 30s", 90_000),
            ("5m", 300_000),
            (" 5min ", 300_000),
            ("1.5h", 5_400_000),
            ("1d", 86_400_000),
            ("2w", 1_209_600_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "soon", "-1", "nan", "inf", "1e400", "10 bananas", "-5s", "5s ago", "9999999999999d"]
        {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
