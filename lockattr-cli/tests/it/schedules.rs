//! `--once-per` with a schedule, and `--rerun-failed`.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

use rustix::process::Signal;

use crate::servers::Server;
use crate::servers::clock::{Clock, preload};
use crate::servers::redis::Redis;
use crate::support::{User, eventually, exit_code, output_text, signal_child};

const JOB_OPTIONS: &str = "-k job --once-per 366d --rerun-failed";

fn run_count(user: &User) -> usize {
    fs::read_to_string(user.file("runs")).unwrap_or_default().lines().count()
}

pub(crate) fn code_and_output(command: &mut Command) -> (i32, String) {
    let output = command.output().unwrap();
    (exit_code(output.status), output_text(&output))
}

/// Sets the fake clock, which commands wrapped in `preload` read, to `time`.
pub(crate) fn set_clock(user: &User, time: &str) {
    let time = humantime::parse_rfc3339(time).unwrap().duration_since(UNIX_EPOCH).unwrap();
    let (mut clock, now) = (Clock::new(&user.file("")).unwrap(), UNIX_EPOCH.elapsed().unwrap());
    clock.forward(time).unwrap();
    clock.back(now).unwrap();
}

/// Starts the job on three hosts at each of `times`, and returns the number of runs for each time.
fn run_counts_at(schedule: &str, times: &[&str]) -> Vec<usize> {
    let user = User::new();
    let start = || {
        let mut command = user.lockattr("run -k job -E 0 --time-zone Europe/Helsinki -c");
        preload(command.args(["echo >> runs", "--once-per", schedule]), &user.file("")).spawn().unwrap()
    };
    let count = |time: &&str| {
        set_clock(&user, time);
        let before = run_count(&user);
        for mut host in [start(), start(), start()] {
            assert!(host.wait().unwrap().success());
        }
        run_count(&user) - before
    };
    times.iter().map(count).collect()
}

#[test]
fn a_nightly_job_runs_once_across_both_clock_changes() {
    // The first two are on the same day in UTC.
    let spring =
        ["2027-03-28T00:30:00Z", "2027-03-28T23:29:50Z", "2027-03-28T23:30:10Z", "2027-03-29T23:30:00Z"];
    assert_eq!(run_counts_at("30 2 * * *", &spring), [1, 1, 0, 1]);
    let skipped = ["2027-03-27T01:30:00Z", "2027-03-28T01:00:00Z", "2027-03-28T01:30:00Z"];
    assert_eq!(run_counts_at("30 3 * * *", &skipped), [1, 1, 0]);
    let repeated = ["2027-10-31T00:30:00Z", "2027-10-31T01:30:00Z", "2027-11-01T01:30:00Z"];
    assert_eq!(run_counts_at("0 30 3 * * *", &repeated), [1, 0, 1]);
}

#[test]
fn a_monthly_job_runs_once_in_each_month_of_a_leap_year() {
    let times =
        ["2028-01-31T22:00:00Z", "2028-02-28T22:00:00Z", "2028-02-29T22:00:00Z", "2028-03-31T21:00:00Z"];
    assert_eq!(run_counts_at("@monthly", &times), [1, 0, 1, 1]);
}

#[test]
fn the_systems_time_zone_can_be_named_and_a_wait_ends_with_the_interval() {
    let user = User::new();
    set_clock(&user, "2027-06-01T12:00:00Z");
    let job = || {
        let mut command = user.run_script("-k job --once-per @daily --time-zone system -w forever", "true");
        code_and_output(preload(command.env("TZ", "Asia/Tokyo"), &user.file("")))
    };
    assert_eq!(job().0, 0);
    let (code, text) = job();
    assert!(code == 1 && text.contains("this scheduled time") && text.contains("starts in 2h"), "{text}");
}

#[test]
fn a_schedule_needs_a_zone_where_the_systems_would_move_it() {
    let user = User::new();
    for (index, (zone, options, expected)) in [
        ("UTC", "@daily", 0),
        ("Europe/Berlin", "'*/5 * * * *'", 0),
        ("Europe/Berlin", "'0 30 * ? * *'", 0),
        ("Europe/Berlin", "@hourly", 0),
        ("Europe/Berlin", "'0 */1 * * *'", 0),
        ("Europe/Berlin", "1d", 0),
        ("Europe/Berlin", "@daily --time-zone Europe/Berlin", 0),
        ("Europe/Berlin", "'TZ=UTC 30 2 * * *'", 0),
        ("Europe/Berlin", "'0 */6 * * *'", 64),
        ("Europe/Berlin", "'0 * * * 1-5'", 64),
        ("Europe/London", "@daily", 64),
        ("Asia/Kolkata", "@hourly", 64),
        ("Asia/Kolkata", "'* * * * *'", 0),
        ("Asia/Kathmandu", "'*/15 * * * *'", 0),
        ("Asia/Kathmandu", "'*/10 * * * *'", 64),
        ("America/St_Johns", "'5,35 * * * *'", 0),
        // Its offset is whole hours only in summer.
        ("Australia/Lord_Howe", "@hourly", 64),
    ]
    .into_iter()
    .enumerate()
    {
        let mut run = user.shell(&format!("run -k {index} --once-per {options} -- true"));
        let (code, text) = code_and_output(run.env("TZ", zone).env_remove("CRON_TZ"));
        assert!(
            code == expected && text.contains("--time-zone") == (code == 64),
            "{zone}, {options}: {text}"
        );
    }
}

#[test]
fn a_duration_warns_near_a_boundary_and_a_month_needs_a_schedule() {
    let user = User::new();
    let job = |length: &str| {
        code_and_output(preload(
            &mut user.run_script(&format!("-k job -n -E 0 --once-per {length}"), "true"),
            &user.file(""),
        ))
    };
    set_clock(&user, "2027-06-01T12:30:00Z");
    assert_eq!([job("1h"), job("1h")], [(0, String::new()), (0, String::new())]);
    assert!(job("1month").1.contains("@monthly"));
    set_clock(&user, "2027-06-01T12:59:45Z");
    for options in ["1h", "1h --json"] {
        let (code, text) = job(options);
        assert!(code == 0 && text.contains("boundary"), "{text}");
    }
}

#[test]
fn misuse_is_rejected_before_the_store_is_opened() {
    let user = User::with_url("sqlite:locks.db");
    for (options, expected) in [
        (&["--once-per", "61 * * * *"][..], "invalid schedule"),
        (&["--once-per", "0 0 29 2 *"], "366 days"),
        (&["--once-per", "@daily", "--time-zone", "Mars/Olympus"], "unknown time zone"),
        (&["--once-per", "@daily", "--window-offset", "1h"], "remove --window-offset"),
        (&["--once-per", "1d", "--time-zone", "UTC"], "requires a schedule"),
        (&["--rerun-failed"], "--once-per"),
        (&["--skip-done"], "--once-per"),
        (&["--once-per", "1d", "--skip-done", "-E", "0"], "remove -E 0"),
        (&["--once-per", "1d", "--catch-up"], "--catch-up requires a schedule"),
        (&["--once-per", "rate(5 minutes)"], "invalid schedule"),
        (&["--max-hold", "0"], "greater than zero"),
    ] {
        let (code, text) = code_and_output(user.run_script("-k job", "true").args(options));
        assert!(code == 64 && text.contains(expected), "{text}");
    }
    assert!(!user.file("locks.db").exists());
}

#[test]
fn a_different_cron_tz_is_warned_about_unless_a_zone_is_given() {
    for (cron_tz, options, warns) in [
        ("Asia/Tokyo", &["--once-per", "@daily"][..], true),
        ("Etc/UTC", &["--once-per", "@daily"], false),
        ("Asia/Tokyo", &["--once-per", "@daily", "--time-zone", "UTC"], false),
        ("Asia/Tokyo", &["--once-per", "CRON_TZ=UTC @daily"], false),
    ] {
        let user = User::new();
        let (code, text) = code_and_output(
            user.run_script("-k job -E 0", "true").args(options).env("TZ", "UTC").env("CRON_TZ", cron_tz),
        );
        assert_eq!((code, text.matches("--time-zone").count()), (0, usize::from(warns)), "{text}");
    }
}

#[test]
fn a_zone_that_the_system_lacks_comes_from_the_bundled_database() {
    let user = User::new();
    // An empty directory would be passed over in favor of the system's database.
    let zones = user.file("zones");
    fs::create_dir(&zones).unwrap();
    fs::write(zones.join("Other"), "TZif").unwrap();
    for (key, schedule) in [("variable", "@hourly"), ("prefix", "CRON_TZ=Europe/Helsinki @daily")] {
        let (code, text) = code_and_output(
            user.run_script(&format!("-k {key}"), "true")
                .args(["--once-per", schedule])
                .env("TZDIR", &zones)
                .env("TZ", "Asia/Tokyo"),
        );
        assert_eq!(code, 0, "{text}");
    }
}

fn spawn_standby(user: &User) -> Child {
    user.run_script(&format!("{JOB_OPTIONS} -w 40s -E 0"), "echo >> runs")
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

#[test]
fn one_standby_takes_over_after_a_failure_or_a_kill() {
    for signal in [Signal::TERM, Signal::KILL] {
        let server = Server::start(Redis::default()).unwrap();
        for user in [User::new(), User::with_url(&server.url())] {
            assert_eq!(
                code_and_output(&mut user.run_script(&format!("{JOB_OPTIONS} --min-hold 1h"), "exit 3")).0,
                3
            );
            let mut primary = user.start_holder(
                &format!("{JOB_OPTIONS} -n --expires 3s"),
                "trap 'exit 0' TERM; started; while :; do sleep 0.1; done",
            );
            let standbys = [spawn_standby(&user), spawn_standby(&user), spawn_standby(&user)];
            signal_child(&primary, signal);
            primary.wait().unwrap();
            for mut standby in standbys {
                assert!(standby.wait().unwrap().success());
            }
            assert_eq!(run_count(&user), 1);
        }
    }
}

#[test]
fn a_run_that_an_outage_stops_is_repeated() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let user = User::with_url(&server.url());
    let mut primary = user.start_holder(&format!("{JOB_OPTIONS} --expires 3s"), "started; exec sleep 1000");
    server.kill().unwrap();
    assert_eq!(exit_code(primary.wait().unwrap()), 75);
    server.restart().unwrap();
    for _ in 0..2 {
        assert!(spawn_standby(&user).wait().unwrap().success());
    }
    assert_eq!(run_count(&user), 1);
}

#[test]
fn a_success_after_a_loss_is_recorded_if_nobody_has_taken_over() {
    let user = User::new();
    let script = "started; until [ -e done ]; do sleep 0.1; done";
    let mut primary = user.start_holder(&format!("{JOB_OPTIONS} --expires 2s --on-lost warn"), script);
    signal_child(&primary, Signal::STOP);
    eventually("the lease expires", || user.state("job") != "held");
    fs::write(user.file("done"), "").unwrap();
    signal_child(&primary, Signal::CONT);
    assert_eq!(exit_code(primary.wait().unwrap()), 75);
    assert!(spawn_standby(&user).wait().unwrap().success());
    assert_eq!(run_count(&user), 0);
}

#[test]
fn a_duplicate_does_not_wait_out_the_minimum_hold_of_a_success() {
    let user = User::new();
    let deliver = |script| {
        code_and_output(&mut user.run_script("-k hook --min-hold 24h --rerun-failed -w 1h", script)).0
    };
    assert_eq!(["exit 3", "true", "exit 4"].map(deliver), [3, 0, 1]);
}

#[test]
fn breaking_a_run_leaves_its_window_used() {
    let user = User::new();
    let mut primary = user.start_holder(&format!("{JOB_OPTIONS} --expires 3s"), "started; exec sleep 1000");
    let token = user.show("job")["token"].to_string();
    assert_eq!(code_and_output(user.lockattr("break job --token").arg(token.trim_matches('"'))).0, 0);
    assert_eq!(exit_code(primary.wait().unwrap()), 75);
    eventually("the key is free", || user.state("job") == "free");
    assert!(spawn_standby(&user).wait().unwrap().success());
    assert_eq!(run_count(&user), 0);
}
