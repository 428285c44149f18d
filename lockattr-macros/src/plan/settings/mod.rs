//! Validates the durations, flags and keywords, and turns them into calls of the runtime.

mod schedule;
mod sharing;

use std::time::Duration;

use syn::{Expr, ExprLit, Lit, LitBool};

use super::{KeySource, OptionSetterCall, Settings, arg_expr, parse_keyword};
use crate::attr::{Arg, Args, Value, describe_expected_values};
use crate::diag::Errors;
use crate::value::{self, OptionValue};

const MIN_TTL: Duration = Duration::from_millis(100);
const MAX_TTL_OR_MIN_HOLD: Duration = Duration::from_hours(24);
const MAX_ONCE_PER_WINDOW: Duration = Duration::from_hours(366 * 24);

pub(super) fn parse(args: &Args, keys: &[KeySource], errors: &mut Errors) -> Settings {
    let mut settings = schedule::parse_schedule_options(args, errors);

    let bounds = |name: &str, known: Duration| match name {
        "expires" if known.is_zero() => Some("`expires` must be greater than zero"),
        "expires" if known < MIN_TTL => Some("`expires` must be at least 100 ms, to leave time for renewal"),
        "expires" if known > MAX_TTL_OR_MIN_HOLD => {
            Some("`expires` must be at most 24 h; renewal keeps the lock for longer-running calls")
        }
        "min_hold" if known > MAX_TTL_OR_MIN_HOLD => Some("`min_hold` must be at most 24 h"),
        "max_hold" if known.is_zero() => Some("`max_hold` must be greater than zero; omit it for no limit"),
        "once_per" if known.is_zero() => Some("`once_per` must be greater than zero; omit it for no limit"),
        "once_per" if known > MAX_ONCE_PER_WINDOW => Some("`once_per` must be at most 366 days"),
        _ => None,
    };

    let durations = [
        ("expires", &args.expires),
        ("wait", &args.wait),
        ("min_hold", &args.min_hold),
        ("max_hold", &args.max_hold),
        ("once_per", &args.once_per),
        ("window_offset", &args.window_offset),
    ];
    let mut known = Vec::new();
    for (name, arg) in durations {
        let Some(expr) = arg_expr(arg.as_ref()) else { continue };
        if name == "wait" && value::string_literal(expr).is_some_and(|text| text.value() == "forever") {
            settings.push(OptionSetterCall { name: "wait_forever", value: None });
            continue;
        }
        if name == "once_per" && schedule::is_cron_literal(expr) {
            continue;
        }

        match value::parse_duration(name, expr) {
            Ok(time) => {
                if let OptionValue::Duration(duration) = &time {
                    known.push((name, *duration));
                    if let Some(message) = bounds(name, *duration) {
                        errors.push_spanned(expr, message);
                    }
                }
                settings.push(OptionSetterCall { name, value: Some(time) });
            }
            Err(message) => errors.push_spanned(expr, message),
        }
    }

    check_conflicting_durations(&known, args, errors);
    if let (Some(arg), 2..) = (&args.once_per, keys.len()) {
        errors.push_spanned(
            &arg.name,
            "`once_per` does not support multiple keys; give the job its own `key`, and lock these keys in a \
             function that it calls",
        );
    }

    let renews = parse_flag(args.renew.as_ref(), errors) != Some(false);
    if !renews {
        settings.push(OptionSetterCall { name: "no_renewal", value: None });
    }
    if parse_flag(args.reentrant.as_ref(), errors) == Some(true) {
        settings.push(OptionSetterCall { name: "reentrant", value: None });
    }

    let reruns_failed = parse_flag(args.rerun_failed.as_ref(), errors) == Some(true);
    if reruns_failed && let Some(arg) = &args.rerun_failed {
        if args.once_per.is_none() && args.min_hold.is_none() {
            errors.push_spanned(&arg.name, "`rerun_failed` requires `once_per` or `min_hold`");
        }
        settings.push(OptionSetterCall { name: "rerun_failed", value: None });
    }

    if let (Some(true), Some(arg)) = (parse_flag(args.catch_up.as_ref(), errors), &args.catch_up) {
        // An expression in `once_per` may be a `Schedule`, so it is checked at run time.
        if args.once_per.is_none() || known.iter().any(|(name, _)| *name == "once_per") {
            errors.push_spanned(
                &arg.name,
                "`catch_up` requires a schedule, such as `once_per = \"30 2 * * *\"`",
            );
        }
        settings.push(OptionSetterCall { name: "catch_up", value: None });
    }

    if parse_keyword(args.on_lost.as_ref(), ["cancel", "continue"], errors) == Some("continue") {
        settings.push(OptionSetterCall { name: "continue_on_loss", value: None });
    }
    settings.extend(sharing::parse_mode_and_permits(args, errors));

    Settings { calls: settings, renews, reruns_failed }
}

/// Reports a `window_offset` that does not fit `once_per`.
fn check_conflicting_durations(known: &[(&str, Duration)], args: &Args, errors: &mut Errors) {
    let get = |name| known.iter().find(|(known, _)| *known == name).map(|(_, duration)| *duration);
    let Some(arg) = &args.window_offset else { return };
    if args.once_per.is_none() {
        errors.push_spanned(
            &arg.name,
            "`window_offset` requires `once_per`; add a window such as `once_per = \"1d\"`",
        );
    } else if let (Some(offset), Some(window)) = (get("window_offset"), get("once_per"))
        && offset >= window
    {
        errors.push_spanned(&arg.name, "`window_offset` must be less than `once_per`");
    }
}

/// Parses `name`, `name = true` or `name = false`. `None` if the flag is missing or invalid.
fn parse_flag(arg: Option<&Arg>, errors: &mut Errors) -> Option<bool> {
    let Arg { name, value } = arg?;
    match value {
        Value::Flag => Some(true),
        Value::Expr(expr) => {
            if let Expr::Lit(ExprLit { lit: Lit::Bool(LitBool { value, .. }), .. }) =
                value::unwrap_groups(expr)
            {
                return Some(*value);
            }
            errors.push_spanned(
                expr,
                format!(
                    "invalid value for `{name}`; expected {}",
                    describe_expected_values(&name.to_string())
                ),
            );
            None
        }
        Value::Invalid => None,
    }
}
