//! What to say about an argument that does not exist.
//!
//! Invariant: a name that another lock library or scheduler has for the same thing leads to ours.

use crate::attr::ARGUMENTS;
use crate::diag::nearest;

/// Names from elsewhere, and what does the same here. Case and `_` do not matter.
const ELSEWHERE: &[(&[&str], &str)] = &[
    (
        &["timeout", "time", "seconds", "lock_timeout"],
        "`wait = 5` is how long to wait while others hold the lock, `expires = 60` how long the store keeps it without \
         a renewal",
    ),
    (
        &[
            "ttl", "expire", "expiry", "expiration", "expires_in", "expire_after", "lease_time",
            "lease_duration", "lock_ttl", "lock_at_most_for", "duration", "validity", "auto_release_time",
        ],
        "`expires = 60` is how long the store keeps the lock without a renewal",
    ),
    (
        &[
            "wait_time", "wait_timeout", "wait_for", "max_wait", "acquire_timeout", "blocking_timeout",
            "deadline",
        ],
        "`wait = 5` is how long to wait while others hold the lock",
    ),
    (
        &["blocking", "block", "nowait", "try_lock"],
        "a call tries once, `wait = \"forever\"` waits until the lock is free, and `wait = 5` for at most 5 seconds",
    ),
    (
        &[
            "retry", "retries", "retry_count", "max_retries", "attempts", "retry_delay", "retry_interval",
            "interval", "sleep", "backoff",
        ],
        "`wait = 5` tries for up to 5 seconds, and chooses the intervals itself",
    ),
    (
        &["name", "id", "lock", "lock_name", "lock_key", "resource", "mutex", "template"],
        "`key = \"account:{id}\"` names what is locked",
    ),
    (
        &["names", "ids", "resources"],
        "`keys = [\"account:{from}\", \"account:{to}\"]` locks several keys at once",
    ),
    (
        &[
            "auto_renew", "auto_renewal", "auto_extend", "extend", "renewal", "heartbeat", "keep_alive",
            "watchdog",
        ],
        "a lock is renewed while its body runs, and `renew = false` turns that off",
    ),
    (
        &["skip", "skip_if_locked", "on_locked", "if_locked", "on_conflict", "fail_fast"],
        "`on_busy = skip` leaves the body out while others hold the lock",
    ),
    (
        &["on_failure", "on_fail", "map_err", "error", "map_error"],
        "`on_error = map(..)` takes a function that makes your error of a `LockError`",
    ),
    (
        &["at_least", "lock_at_least_for", "min_interval", "cooldown", "throttle", "debounce"],
        "`min_hold = 5` keeps the key taken until 5 seconds after the grant",
    ),
    (&["at_most", "max_duration", "max_time"], "`max_hold = 60` gives the lock up after 60 seconds"),
    (
        &["hold", "hold_for"],
        "`min_hold = 5` keeps the key taken for at least 5 seconds, `max_hold = 60` gives the lock up after 60",
    ),
    (
        &["every", "window", "period", "once", "cron", "schedule"],
        "`once_per = \"15m\"` lets one call run in each quarter of an hour",
    ),
    (
        &["offset", "once_per_offset", "window_start", "starts_at", "start", "timezone"],
        "`once_per = \"1d\", window_offset = \"12h\"` begins the days at noon UTC",
    ),
    (
        &["shared", "read", "write", "exclusive", "read_only", "kind", "lock_type"],
        "`mode = read` shares the key with others that read",
    ),
    (
        &["limit", "slots", "concurrency", "max_concurrent", "max_concurrency", "count", "semaphore"],
        "`permits = 5` lets 5 calls have the key at once",
    ),
    (&["recursive", "reentrancy", "nested"], "`reentrant` lets a body enter a lock again that it holds"),
    (&["guard", "handle", "token", "fencing_token"], "`held = lock` shows the lock to the body as `lock`"),
    (
        &["store", "backend", "client", "pool", "connection", "redis", "url", "provider", "manager"],
        "`locker = ..` takes a `Locker`; without it the installed one is used",
    ),
    (&["prefix", "namespace"], "`Locker::prefix` puts a text before all keys of a locker"),
];

/// Ends of names that say the unit of a duration.
const UNITS: [&str; 6] = ["milliseconds", "millis", "ms", "seconds", "secs", "minutes"];

/// The message about the unknown argument `name`.
pub(crate) fn unknown(name: &str) -> String {
    let names = || ARGUMENTS.iter().map(|(name, _)| *name);
    let plain = plain(name);
    let advice = if let Some(advice) = elsewhere(&plain) {
        advice
    } else if let Some(advice) = UNITS.iter().find_map(|unit| with_unit(plain.strip_suffix(unit)?)) {
        advice
    } else if let Some(ours) = nearest(name, names()) {
        format!("did you mean `{ours}`?")
    } else {
        format!("the options are {}", names().collect::<Vec<_>>().join(", "))
    };
    format!("unknown option `{name}`; {advice}")
}

fn elsewhere(plain: &str) -> Option<String> {
    let known = |theirs: &&str| self::plain(theirs) == plain;
    ELSEWHERE.iter().find(|(theirs, _)| theirs.iter().any(known)).map(|(_, advice)| (*advice).to_owned())
}

/// What to say if `plain` had a unit behind it.
fn with_unit(plain: &str) -> Option<String> {
    match ARGUMENTS.iter().find(|(name, _)| self::plain(name) == plain) {
        Some((ours, _)) => Some(format!("the unit goes into the value: `{ours} = \"500ms\"`")),
        None => Some(format!("{}, and a unit goes into the value: `\"500ms\"`", elsewhere(plain)?)),
    }
}

fn plain(name: &str) -> String {
    name.replace('_', "").to_lowercase()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_from_elsewhere_lead_to_ours() {
        for (theirs, ours) in [
            ("timeout", &["`wait = ", "`expires = "][..]),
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
            ("colour", &["the options are key, keys, expires"]),
        ] {
            let message = unknown(theirs);
            assert!(ours.iter().all(|ours| message.contains(ours)), "{message}");
        }
    }

    #[test]
    fn each_name_stands_once_and_is_not_ours() {
        let mut seen: BTreeSet<_> = ARGUMENTS.iter().map(|(name, _)| plain(name)).collect();
        for name in ELSEWHERE.iter().flat_map(|(theirs, _)| *theirs) {
            assert!(seen.insert(plain(name)), "{name}");
        }
    }
}
