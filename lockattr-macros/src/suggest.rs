//! Suggestions for unknown arguments.
//!
//! Invariant: if another lock library or scheduler has a different name for an option, the error points to ours.

use crate::attr::ARGUMENTS;
use crate::diag::closest_match;

/// Option names from other libraries, and advice on our equivalent. Matching ignores case and `_`.
const ADVICE_FOR_OTHER_LIBRARIES_OPTIONS: &[(&[&str], &str)] = &[
    (
        &["timeout", "time", "seconds", "lock_timeout"],
        "use `wait = 5` for the acquisition timeout, `max_hold = 60` to limit the body, or `expires = 60` for the \
         lease duration",
    ),
    (
        &[
            "ttl", "expire", "expiry", "expiration", "expires_in", "expire_after", "lease_time",
            "lease_duration", "lock_ttl", "duration", "validity", "auto_release_time",
        ],
        "use `expires = 60` to set the lease duration (TTL)",
    ),
    (
        &["lease"],
        "use `expires = 60` to set the lease duration, or `held = lock` to access the lock in the body",
    ),
    (
        &[
            "wait_time", "wait_timeout", "wait_for", "max_wait", "acquire_timeout", "blocking_timeout",
            "deadline",
        ],
        "use `wait = 5` to set the acquisition timeout",
    ),
    (
        &["blocking", "block", "nowait", "try_lock"],
        "calls do not wait by default; use `wait = 5` or `wait = \"forever\"`",
    ),
    (
        &[
            "retry", "retries", "retry_count", "max_retries", "attempts", "retry_delay", "retry_interval",
            "interval", "sleep", "backoff",
        ],
        "use `wait = 5` to retry for up to 5 seconds with automatic backoff",
    ),
    (
        &["name", "id", "lock", "lock_name", "lock_key", "resource", "mutex", "template"],
        "use `key = \"account:{id}\"` to name the lock",
    ),
    (
        &["names", "ids", "resources"],
        "use `keys = [\"account:{from}\", \"account:{to}\"]` to lock multiple keys",
    ),
    (
        &[
            "auto_renew", "auto_renewal", "auto_extend", "extend", "renewal", "heartbeat", "keep_alive",
            "watchdog",
        ],
        "leases are renewed automatically, so remove it; `renew = false` disables renewal",
    ),
    (
        &["skip", "skip_if_locked", "on_locked", "if_locked", "on_conflict", "fail_fast"],
        "use `on_busy = skip` to skip the call if the lock is busy, although its holder may yet fail; jobs and \
         webhooks need `on_busy = skip_done`",
    ),
    (
        &["on_failure", "on_fail", "map_err", "error", "map_error"],
        "use `on_error = map(..)` to convert a `LockError` into your error type",
    ),
    (
        &["at_least", "lock_at_least_for", "min_interval", "cooldown", "throttle"],
        "use `min_hold = 5` to hold the lock for at least 5 seconds",
    ),
    (
        &["at_most", "lock_at_most_for", "max_duration", "max_time"],
        "use `max_hold = 60` to limit the hold time to 60 seconds",
    ),
    (&["hold", "hold_for"], "use `min_hold = 5` for a minimum hold time, or `max_hold = 60` for a maximum"),
    (
        &["every", "window", "period", "once"],
        "use `once_per = \"15m\"` to run at most once per 15-minute window",
    ),
    (
        &["cron", "schedule", "tz", "zone"],
        "use `once_per = \"30 2 * * *\", time_zone = \"UTC\"` to admit one call per scheduled time; only \
         `LockBuilder::on_schedule` also starts the job",
    ),
    (
        &["offset", "once_per_offset", "window_start", "starts_at", "start"],
        "use `once_per = \"1d\", window_offset = \"12h\"` to start each window at noon UTC",
    ),
    (
        &["shared", "read", "write", "exclusive", "read_only", "kind", "lock_type"],
        "use `mode = read` or `mode = write` for a read-write lock",
    ),
    (
        &["limit", "slots", "concurrency", "max_concurrent", "max_concurrency", "count", "semaphore"],
        "use `permits = 5` for a semaphore with 5 permits",
    ),
    (
        &["shield", "spawn", "on_drop", "cancel_safe"],
        "use `on_cancel = finish` to run the body to its end, and `max_hold` in case it hangs",
    ),
    (&["recursive", "reentrancy", "nested"], "use `reentrant` to re-enter a lock that the caller holds"),
    (
        &["guard", "handle", "token", "fencing_token"],
        "use `held = lock` to access the lock and its fencing token as `lock`",
    ),
    (
        &["store", "backend", "client", "pool", "connection", "redis", "url", "provider", "manager"],
        "use `locker = ..` to override the installed `Locker`",
    ),
    (&["prefix", "namespace"], "use `Locker::prefix` to prefix all keys"),
];

/// Name suffixes that give the unit of a duration.
const UNIT_SUFFIXES: [&str; 6] = ["milliseconds", "millis", "ms", "seconds", "secs", "minutes"];

/// The error message for the unknown argument `name`.
pub(crate) fn unknown_option_message(name: &str) -> String {
    let names = || ARGUMENTS.iter().map(|(name, _)| *name);
    let normalized = lowercase_without_underscores(name);
    let advice = if let Some(advice) = advice_for_other_library_option(&normalized) {
        advice
    } else if let Some(advice) =
        UNIT_SUFFIXES.iter().find_map(|unit| advice_for_unit_suffix(normalized.strip_suffix(unit)?))
    {
        advice
    } else if let Some(ours) = closest_match(name, names()) {
        format!("did you mean `{ours}`?")
    } else {
        format!("expected one of: {}", names().collect::<Vec<_>>().join(", "))
    };
    format!("unknown option `{name}`; {advice}")
}

fn advice_for_other_library_option(normalized: &str) -> Option<String> {
    let known = |theirs: &&str| lowercase_without_underscores(theirs) == normalized;
    ADVICE_FOR_OTHER_LIBRARIES_OPTIONS
        .iter()
        .find(|(theirs, _)| theirs.iter().any(known))
        .map(|(_, advice)| (*advice).to_owned())
}

/// The advice for an unknown option that ends in a unit, such as `wait_ms`. `normalized` is its normalized name without
/// the unit.
fn advice_for_unit_suffix(normalized: &str) -> Option<String> {
    match ARGUMENTS.iter().find(|(name, _)| lowercase_without_underscores(name) == normalized) {
        Some((ours, _)) => Some(format!("put the unit in the value: `{ours} = \"500ms\"`")),
        None => Some(format!(
            "{}, and put the unit in the value: `\"500ms\"`",
            advice_for_other_library_option(normalized)?
        )),
    }
}

fn lowercase_without_underscores(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn option_names_of_other_libraries_suggest_ours() {
        for (theirs, ours) in [
            ("timeout", &["`wait = ", "`max_hold = ", "`expires = "][..]),
            ("ttl", &["`expires = "]),
            ("leaseTime", &["`expires = "]),
            ("duration", &["`expires = "]),
            ("expire", &["`expires = "]),
            ("blocking", &["`wait = \"forever\""]),
            ("name", &["`key = "]),
            ("id", &["`key = "]),
            ("retry", &["`wait = "]),
            ("timeout_ms", &["`wait = ", "`expires = ", "\"500ms\""]),
            ("wait_secs", &["`wait = \"500ms\""]),
            ("min_hold_millis", &["`min_hold = \"500ms\""]),
            ("expries", &["did you mean `expires`?"]),
            ("colour", &["expected one of: key, keys, expires"]),
        ] {
            let message = unknown_option_message(theirs);
            assert!(ours.iter().all(|ours| message.contains(ours)), "{message}");
        }
    }

    #[test]
    fn foreign_names_are_unique_and_differ_from_ours() {
        let mut seen: BTreeSet<_> =
            ARGUMENTS.iter().map(|(name, _)| lowercase_without_underscores(name)).collect();
        for name in ADVICE_FOR_OTHER_LIBRARIES_OPTIONS.iter().flat_map(|(theirs, _)| *theirs) {
            assert!(seen.insert(lowercase_without_underscores(name)), "{name}");
        }
    }
}
