//! Interprets argument values: durations, keywords and flags.

use std::time::Duration;

use syn::{Expr, ExprLit, Lit, UnOp};

/// An option's value: a literal that is known at compile time, or an expression that is evaluated at run time.
pub(crate) enum OptionValue {
    Duration(Duration),
    Number(u32),
    Expr(Box<Expr>),
    /// A literal cron expression, which its call site parses once.
    Schedule(Box<Expr>),
}

/// Removes parentheses and the groups that `macro_rules` adds.
pub(crate) fn unwrap_groups(expr: &Expr) -> &Expr {
    match expr {
        Expr::Group(group) => unwrap_groups(&group.expr),
        Expr::Paren(paren) if paren.attrs.is_empty() => unwrap_groups(&paren.expr),
        other => other,
    }
}

/// The string literal, if `expr` is one.
pub(crate) fn string_literal(expr: &Expr) -> Option<&syn::LitStr> {
    match unwrap_groups(expr) {
        Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text),
        _ => None,
    }
}

/// Returns ", without quotes" if the user wrote a string literal where a keyword is expected, for appending to the
/// error message. Otherwise returns an empty string.
pub(crate) fn remove_quotes_hint(expr: &Expr) -> &'static str {
    if string_literal(expr).is_some() { ", without quotes" } else { "" }
}

/// An unquoted keyword, such as `skip` or `return`.
pub(crate) fn as_bare_keyword(expr: &Expr) -> Option<String> {
    match unwrap_groups(expr) {
        Expr::Path(path) => path.path.get_ident().map(ToString::to_string),
        Expr::Return(word) if word.expr.is_none() => Some("return".to_owned()),
        Expr::Continue(word) if word.label.is_none() => Some("continue".to_owned()),
        _ => None,
    }
}

/// Parses the duration of the argument `name`. Anything other than a literal is evaluated at run time.
pub(crate) fn parse_duration(name: &str, expr: &Expr) -> Result<OptionValue, String> {
    match unwrap_groups(expr) {
        Expr::Lit(literal) => literal_duration(name, &literal.lit).map(OptionValue::Duration),
        Expr::Unary(negative)
            if matches!(negative.op, UnOp::Neg(_))
                && matches!(unwrap_groups(&negative.expr), Expr::Lit(_)) =>
        {
            let advice = if name == "wait" { "; for no limit, use `wait = \"forever\"`" } else { "" };
            Err(format!("`{name}` must not be negative{advice}"))
        }
        _ => Ok(OptionValue::Expr(Box::new(expr.clone()))),
    }
}

/// Parses the number of permits.
pub(crate) fn parse_permits(expr: &Expr) -> Result<OptionValue, &'static str> {
    let literal = match unwrap_groups(expr) {
        Expr::Lit(literal) => &literal.lit,
        Expr::Unary(negative)
            if matches!(negative.op, UnOp::Neg(_))
                && matches!(unwrap_groups(&negative.expr), Expr::Lit(_)) =>
        {
            return Err("`permits` must be at least 1");
        }
        _ => return Ok(OptionValue::Expr(Box::new(expr.clone()))),
    };
    let Lit::Int(integer) = literal else {
        return Err("invalid value for `permits`; expected an integer such as `5`, or an expression");
    };
    match integer.base10_digits().parse() {
        Ok(0) => Err("`permits` must be at least 1"),
        Ok(number) => Ok(OptionValue::Number(number)),
        Err(_) => Err("`permits` must be at most 4294967295"),
    }
}

/// The valid suffixes of an integer literal.
const INTEGER_SUFFIXES: [&str; 13] =
    ["", "u8", "u16", "u32", "u64", "u128", "usize", "i8", "i16", "i32", "i64", "i128", "isize"];

fn literal_duration(name: &str, literal: &Lit) -> Result<Duration, String> {
    match literal {
        Lit::Int(integer) => {
            if !INTEGER_SUFFIXES.contains(&integer.suffix()) {
                return Err(format!("invalid duration `{integer}`; add quotes: `{name} = \"{integer}\"`"));
            }
            parse_seconds(integer.base10_digits()).ok_or_else(|| format!("`{name} = {integer}` is too large"))
        }
        Lit::Str(text) => parse_duration_with_units(name, &text.value()),
        Lit::Float(float) => Err(format!(
            "`{name}` does not accept fractional seconds; use a unit: `{name} = \"{}\"`",
            fractional_seconds_to_millis_string(float.base10_digits()).unwrap_or_else(|| "500ms".to_owned())
        )),
        _ => Err(format!(
            "invalid value for `{name}`; expected seconds such as `60`, a string such as `\"500ms\"`, or an \
             expression"
        )),
    }
}

fn parse_seconds(digits: &str) -> Option<Duration> {
    let seconds: u64 = digits.parse().ok()?;
    // Reject a duration whose milliseconds overflow `u64`. No lock is held for that long.
    seconds.checked_mul(1000).map(Duration::from_millis)
}

fn fractional_seconds_to_millis_string(seconds: &str) -> Option<String> {
    let seconds: f64 = seconds.parse().ok()?;
    let text = format!("{:.0}ms", seconds * 1000.0);
    (0.001..1e6).contains(&seconds).then_some(text)
}

/// Parses a duration such as `1h 30m`, which the CLI accepts too. `humantime` is not used, because it reads `5M` as
/// months.
fn parse_duration_with_units(name: &str, text: &str) -> Result<Duration, String> {
    let (mut sum, mut rest) = (Some(0_u64), text.trim_start());
    loop {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit());
        let (unit, after) = split_while(after.trim_start(), char::is_alphabetic);
        let factor: u64 = match unit {
            "ms" | "msec" | "millis" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => 1000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60 * 1000,
            "h" | "hr" | "hrs" | "hour" | "hours" => 60 * 60 * 1000,
            "d" | "day" | "days" => 24 * 60 * 60 * 1000,
            "w" | "wk" | "wks" | "week" | "weeks" => 7 * 24 * 60 * 60 * 1000,
            _ => {
                let example = match name {
                    "once_per" => {
                        "`once_per = \"1d\"`; months need a schedule, such as `\"@monthly\"`".to_owned()
                    }
                    "expires" => "`expires = \"500ms\"`".to_owned(),
                    "wait" => "`wait = \"500ms\"`; for no limit, use `wait = \"forever\"`".to_owned(),
                    _ => format!("`{name} = \"30m\"`"),
                };
                return Err(format!(
                    "invalid duration `{text}`; expected an integer and a unit (ms, s, m, h, d or w): {example}"
                ));
            }
        };

        if number.is_empty() {
            return Err(format!(
                "invalid duration `{text}`; add a number before the unit: `{name} = \"1{unit}\"`"
            ));
        }

        let part = number.parse::<u64>().ok().and_then(|number| number.checked_mul(factor));
        sum = sum.zip(part).and_then(|(sum, part)| sum.checked_add(part));
        rest = after.trim_start();
        if rest.is_empty() {
            return sum
                .map(Duration::from_millis)
                .ok_or_else(|| format!("`{name} = \"{text}\"` is too large"));
        }
    }
}

/// Splits `text` after the longest prefix whose characters all satisfy `predicate`.
pub(crate) fn split_while(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|c| !predicate(c)).unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_millis(source: &str) -> Result<Option<u128>, String> {
        let expr = syn::parse_str(source).unwrap();
        parse_duration("wait", &expr).map(|time| match time {
            OptionValue::Duration(duration) => Some(duration.as_millis()),
            OptionValue::Number(_) | OptionValue::Expr(_) | OptionValue::Schedule(_) => None,
        })
    }

    #[test]
    fn duration_literals_are_parsed_at_compile_time() {
        for (source, millis) in [
            ("60", 60_000),
            ("1_000u64", 1_000_000),
            ("0x10", 16_000),
            ("(30)", 30_000),
            ("\"500ms\"", 500),
            ("\"0s\"", 0),
            ("\"5 m\"", 300_000),
            ("\"24h\"", 86_400_000),
            ("\"1d\"", 86_400_000),
            ("\"13h 30m\"", 48_600_000),
            ("\"1m30s 5 ms\"", 90_005),
            ("\"2 hours\"", 7_200_000),
        ] {
            assert_eq!(parse_millis(source), Ok(Some(millis)), "{source}");
        }
    }

    #[test]
    fn expressions_are_deferred_to_run_time() {
        for source in ["TTL", "ttl() * 2", "self.cfg.ttl", "-x", "10 + 5"] {
            assert_eq!(parse_millis(source), Ok(None), "{source}");
        }
    }

    #[test]
    fn invalid_literals_get_a_specific_error() {
        for (source, expected) in [
            ("1.5", "\"1500ms\""),
            ("99999999999999999999", "too large"),
            ("18446744073709551615", "too large"),
            ("\"99999999999999999999d\"", "too large"),
            ("-1", "negative"),
            ("\"5\"", "invalid duration"),
            ("\"day\"", "= \"1day\"`"),
            ("\"five\"", "invalid duration"),
            ("\"\"", "invalid duration"),
            ("\"1h 30\"", "invalid duration"),
            ("\"1h and 30m\"", "invalid duration"),
            ("\"1h m\"", "add a number"),
            ("\"213503982334d 18446744073709551615ms\"", "too large"),
            ("true", "expected seconds"),
            ("5ms", "add quotes"),
        ] {
            let message = parse_millis(source).unwrap_err();
            assert!(message.contains(expected), "{source}: {message}");
        }
    }
}
