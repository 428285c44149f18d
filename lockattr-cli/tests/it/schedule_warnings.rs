//! A schedule that disagrees with its scheduler causes a warning even with `-E 0`, and a correct one prints nothing.

use std::fs;
use std::process::Command;

use crate::schedules::{code_and_output, set_clock};
use crate::servers::clock::preload;
use crate::support::User;

/// A call of the job with `-E 0`, on a host in UTC whose clock shows `time`.
fn call_at(user: &User, time: &str, schedule: &str, options: &str) -> Command {
    set_clock(user, time);
    let mut command = user.run_script(&format!("-k job -E 0 {options}"), "echo ran");
    preload(command.args(["--once-per", schedule]).env("TZ", "UTC").env_remove("CRON_TZ"), &user.file(""));
    command
}

fn output(command: &mut Command) -> String {
    let (code, text) = code_and_output(command);
    assert_eq!(code, 0, "{text}");
    text
}

fn assert_skipped_with_warning(command: &mut Command) {
    let text = output(command);
    assert!(text.starts_with("lockattr: warning:"), "{text}");
}

#[test]
fn a_cron_tz_variable_warns_once_unless_a_zone_is_given() {
    for (schedule, options, warning_count) in [
        ("0 9-17 * * 1-5", "", 1),
        ("0 9-17 * * 1-5", "--json", 1),
        ("0 9-17 * * 1-5", "--url sqlite:locks.db", 1),
        ("0 9-17 * * 1-5", "--time-zone Asia/Tokyo", 0),
        ("CRON_TZ=Asia/Tokyo 0 9-17 * * 1-5", "", 0),
    ] {
        let user = User::new();
        let text =
            output(call_at(&user, "2027-03-02T00:00:01Z", schedule, options).env("CRON_TZ", "Asia/Tokyo"));
        let warnings = text.lines().filter(|line| line.contains("CRON_TZ") && line.contains("--time-zone"));
        assert!(
            text.starts_with("ran\n") && warnings.count() == warning_count,
            "{schedule} {options}: {text}"
        );
    }
}

#[test]
fn a_cron_tz_prefix_sets_the_zone() {
    let user = User::new();
    for time in ["2027-03-02T00:00:01Z", "2027-03-02T01:00:01Z"] {
        assert_eq!(output(&mut call_at(&user, time, "CRON_TZ=Asia/Tokyo 0 9-17 * * 1-5", "")), "ran\n");
    }
}

#[test]
fn a_run_that_another_zone_or_dialect_schedules_is_skipped_with_a_warning() {
    for (schedule, first, second) in [
        // Office hours in Tokyo.
        ("0 9-17 * * 1-5", "2027-03-02T00:00:01Z", "2027-03-02T01:00:01Z"),
        // Kubernetes: odd days or Tuesdays.
        ("0 3 */2 * 2", "2027-03-01T03:00:01Z", "2027-03-02T03:00:01Z"),
        // Quartz: 2 is Monday.
        ("0 0 0-23 ? * 2-6", "2027-03-01T09:00:01Z", "2027-03-01T10:00:01Z"),
        // supercronic: the sixth field is the year.
        ("0 9,17 * * 1-5 *", "2027-06-01T09:00:01Z", "2027-06-01T17:00:01Z"),
    ] {
        let user = User::new();
        assert!(output(&mut call_at(&user, first, schedule, "-n")).starts_with("ran\n"), "{schedule}");
        assert_skipped_with_warning(&mut call_at(&user, second, schedule, "-n"));
        assert_skipped_with_warning(&mut call_at(&user, second, schedule, "-n --json"));
    }
}

#[test]
fn a_window_used_under_another_schedule_warns() {
    let (user, options) = (User::new(), "--rerun-failed -w 2h");
    assert_eq!(output(&mut call_at(&user, "2027-03-01T00:00:01Z", "*/5 * * * *", options)), "ran\n");
    assert_skipped_with_warning(&mut call_at(&user, "2027-03-01T00:00:20Z", "0 0 * * *", options));
}

#[test]
fn other_labels_and_a_late_catch_up_print_nothing() {
    let user = User::new();
    let call =
        |time: &str, options: &str| call_at(&user, time, "30 2 * * *", &format!("--rerun-failed {options}"));
    assert_eq!(output(&mut call("2027-03-01T02:30:01Z", "--label web1")), "ran\n");
    assert_eq!(output(&mut call("2027-03-01T02:31:00Z", "--label web2")), "");
    assert_eq!(output(&mut call("2027-03-01T11:00:00Z", "--catch-up")), "");
    assert_skipped_with_warning(&mut call("2027-03-01T11:01:00Z", ""));
    assert_eq!(output(&mut call("2027-03-02T11:00:00Z", "--catch-up")), "ran\n");
}

#[test]
fn utc_needs_no_zone_file() {
    let user = User::new();
    // An empty directory would be ignored in favour of the system's.
    fs::create_dir(user.file("zones")).unwrap();
    fs::write(user.file("zones/Nowhere"), "TZif").unwrap();
    for zone in ["UTC", "Etc/UTC"] {
        for options in [format!("-k option:{zone} --time-zone {zone}"), format!("-k variable:{zone}")] {
            let mut command = user.run_script(&format!("{options} --once-per @daily"), "echo ran");
            command.env("TZDIR", user.file("zones")).env("TZ", zone).env_remove("CRON_TZ");
            assert_eq!(output(&mut command), "ran\n", "{options}");
        }
    }
}

#[test]
fn an_early_call_after_a_long_gap_is_told_when_its_own_window_ends() {
    let user = User::new();
    let call = |options| output(&mut call_at(&user, "2027-03-02T08:59:45Z", "0 9,10 * * *", options));
    assert_eq!(call(""), "ran\n");
    let text = call("-v");
    assert!(text.contains("the next window starts in 59m"), "{text}");
}

#[test]
fn a_job_is_not_done_because_another_job_keeps_their_common_key() {
    let user = User::new();
    let run = |name: &str| {
        let options = format!("-k db -k {name} --min-hold 1h -w 0.2 --skip-done --json");
        code_and_output(&mut user.run_script(&options, "true"))
    };
    assert_eq!(run("backup").0, 0);
    for (name, code, done) in [("backup", 0, r#""done":true"#), ("vacuum", 1, r#""done":false"#)] {
        let (actual, report) = run(name);
        assert!(actual == code && report.contains(done), "{name}: {report}");
    }
}

#[test]
fn a_run_that_is_early_for_its_minimum_hold_waits_and_warns_only_if_verbose() {
    let early_run = |flag: &str| {
        let user = User::new();
        assert_eq!(output(&mut user.run_script("-k job --min-hold 4s", "true")), "");
        output(&mut user.run_script(&format!("-k job --min-hold 1m -w 30 --skip-done {flag}"), "echo ran"))
    };
    std::thread::scope(|scope| {
        scope.spawn(|| assert_eq!(early_run(""), "ran\n"));
        let text = early_run("--verbose");
        assert!(text.starts_with("ran\n") && text.contains("--once-per"), "{text}");
    });
}
