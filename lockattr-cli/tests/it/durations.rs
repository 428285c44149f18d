//! Durations that are endless, or at and beyond the largest that can be represented.

use crate::jobs::{call, command, user_at_night};
use crate::schedules::code_and_output;

#[test]
fn no_duration_panics() {
    let common = ["wait", "expires", "lock-delay", "max-hold", "kill-after"];
    let subcommands: [(&str, &[&str]); 8] = [
        ("run -k KEY OPTION -- true", &common),
        ("run -k KEY OPTION -- true", &["min-hold", "once-per"]),
        ("run -k KEY --once-per 1d OPTION -- true", &["window-offset"]),
        ("job job-KEY @daily OPTION -- true", &common),
        ("acquire -k ticket-KEY OPTION", &["wait", "expires"]),
        ("pause job-wait OPTION", &["for", "for 1h --wait"]),
        ("show job-wait OPTION", &["succeeded-within"]),
        ("list OPTION", &["recent"]),
    ];

    let user = user_at_night();
    for (template, options) in subcommands {
        for option in options {
            let line = |time: &str| {
                template.replace("KEY", option).replace("OPTION", &format!("--{option} '{time}'"))
            };

            let text = call(&user, &line(&format!("{}s 1000ms", u64::MAX)), 64);
            assert!(text.contains("expected a number") && !text.contains("panicked"), "{text}");

            // The largest `f64` that fits in a `Duration`.
            let (code, text) = code_and_output(&mut command(&user, &line("18446744073709549568")));
            assert!(matches!(code, 0 | 64) && !text.contains("panicked"), "{template}, {option}: {text}");
        }
    }
}

#[test]
fn an_endless_wait_in_another_spelling_is_told_of_forever() {
    let user = user_at_night();
    for line in ["run -k k WAIT -- true", "job k @daily WAIT -- true", "acquire -k k WAIT", "release WAIT"] {
        for wait in ["--wait -1", "-w -1", "--wait infinity"] {
            let text = call(&user, &line.replace("WAIT", wait), 64);
            assert!(text.contains("`forever`"), "{line}, {wait}: {text}");
        }
    }
}
