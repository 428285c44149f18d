//! What `job` records and prints about a run that has failed, crashed or not happened.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::jobs::{NIGHTLY, call, command, start_run, start_until, user_at_night};
use crate::schedules::set_clock;
use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, eventually, exit_code, signal_child, terminate};

const MONITOR: &str = "show report --succeeded-within 25h";

#[track_caller]
fn assert_one_line(text: &str, words: &str) {
    assert!(text.lines().count() == 1 && text.contains(words), "{text}");
}

pub(crate) fn log(user: &User) -> String {
    fs::read_to_string(user.file("log")).unwrap()
}

/// A user of `server`, whose clock agrees with the server's.
pub(crate) fn user_of(server: &Server) -> User {
    let user = User::with_url(&server.url());
    crate::servers::clock::Clock::new(&user.file("")).unwrap();
    user
}

#[test]
fn a_success_is_recorded_and_counts_for_callers_with_reruns() {
    let user = user_at_night();
    assert_eq!(call(&user, &format!("{NIGHTLY} -- true"), 0), "");
    assert!(call(&user, MONITOR, 0).contains("succeeded"));
    assert!(call(&user, "list --recent 1h", 0).contains("succeeded"));
    assert_eq!(call(&user, &format!("{NIGHTLY} --rerun-failed --catch-up -- false"), 0), "");
}

#[test]
fn a_failure_is_reported_by_its_host_and_by_a_standby() {
    let user = user_at_night();
    assert_one_line(
        &call(&user, &format!("{NIGHTLY} -- sh -c 'exit 3'"), 3),
        "job report failed with exit code 3",
    );

    let standby = call(&user, &format!("{NIGHTLY} -- echo ran"), 1);
    assert_one_line(&standby, "failed");
    for text in [standby, call(&user, MONITOR, 1)] {
        assert!(text.find("log").unwrap() < text.find("reopen").unwrap(), "{text}");
        assert!(!text.contains("once-per") && !text.contains("acquired"), "{text}");
    }
    assert!(call(&user, &format!("{NIGHTLY} --json -- false"), 1).contains(r#""done":true"#));
    assert_eq!(call(&user, "run -k report --once-per '30 2 * * *' --skip-done -- false", 0), "");

    call(&user, "pause report --for 1h", 0);
    assert_eq!(call(&user, &format!("{NIGHTLY} -w 0 -- false"), 0), "");
    call(&user, "resume report", 0);

    call(&user, "reopen report", 0);
    let text = call(&user, MONITOR, 1);
    assert!(text.contains("unknown outcome") && !text.contains("--rerun-failed"), "{text}");
}

#[test]
fn a_job_that_always_hangs_fails_its_check_once_its_last_success_is_too_old() {
    let user = user_at_night();
    call(&user, &format!("{NIGHTLY} -- true"), 0);

    for (day, while_running, afterwards) in [(12, 0, 0), (13, 1, 1), (14, 1, 1)] {
        set_clock(&user, &format!("2027-01-{day}T02:30:01Z"));
        let run = start_run(&user, NIGHTLY);
        let text = call(&user, MONITOR, while_running);
        assert!(text.contains("at 2027-01-11T02:30:0") && !text.contains("[lockattr"), "{text}");

        terminate(run);
        let text = call(&user, &format!("{MONITOR} --json"), afterwards);
        assert!(text.contains(r#""last_success_at":"2027-01-11T02:30:0"#), "{text}");
    }
}

#[test]
fn a_run_that_outlasts_the_next_time_still_counts_as_the_last_success() {
    let user = user_at_night();
    let script = "echo begun >&2; until [ -e go ]; do sleep 0.02; done";
    let mut slow = start_until(&user, &format!("{NIGHTLY} --expires 24h -- sh -c '{script}'"), "begun");

    set_clock(&user, "2027-01-11T02:31:01Z");
    let mut next = start_until(&user, "job report '31 2 * * *' --verbose -- false", "waiting");
    fs::write(user.file("go"), "").unwrap();
    assert_eq!([slow.wait().unwrap(), next.wait().unwrap()].map(exit_code), [0, 1]);
    assert!(call(&user, MONITOR, 0).contains("at 2027-01-11T02:30:0"));
}

#[test]
fn a_call_that_catches_up_reports_only_a_failure_that_it_stood_by_for() {
    let user = user_at_night();
    let script = "echo begun >&2; until [ -e go ]; do sleep 0.02; done; exit 3";
    let mut run = start_until(&user, &format!("{NIGHTLY} -- sh -c '{script}'"), "begun");
    let mut standby = start_until(&user, &format!("{NIGHTLY} --catch-up --verbose -- true"), "waiting");

    fs::write(user.file("go"), "").unwrap();
    assert_eq!(exit_code(run.wait().unwrap()), 3);
    assert_eq!(exit_code(standby.wait().unwrap()), 1);
    assert!(log(&user).contains("reopen"), "{}", log(&user));

    assert_eq!(call(&user, &format!("{NIGHTLY} --catch-up -- echo ran"), 1), "");
    assert_one_line(&call(&user, &format!("{NIGHTLY} --catch-up -v -w 0 -- echo ran"), 1), "reopen");
}

/// As when Kubernetes replaces a pod that is still stopping.
#[test]
fn a_call_that_starts_before_the_run_is_stopped_fails_with_it() {
    let user = user_at_night();
    let evicted = start_run(&user, NIGHTLY);
    let mut replacement = start_until(&user, &format!("{NIGHTLY} --verbose -- true"), "waiting");

    terminate(evicted);
    assert_eq!(exit_code(replacement.wait().unwrap()), 1);
}

/// With a renewal every third of its lease, it would notice after eight hours.
#[test]
fn a_job_with_a_long_lease_soon_notices_its_loss() {
    let user = user_at_night();
    let mut run = start_run(&user, NIGHTLY);
    let token = &user.show("report")["token"];
    let started = Instant::now();
    call(&user, &format!("break report --token {token}"), 0);

    assert_eq!(exit_code(run.wait().unwrap()), 75);
    // Its command ends by itself after 100 seconds.
    assert!(started.elapsed() < Duration::from_secs(80), "{:?}", started.elapsed());
}

#[test]
fn a_stopped_run_fails_even_if_its_script_exits_with_zero() {
    let user = user_at_night();
    let script = "trap \"exit 0\" TERM; sleep 100 & echo begun >&2; wait";
    terminate(start_until(&user, &format!("{NIGHTLY} -- sh -c '{script}'"), "begun"));

    assert!(log(&user).contains("job report was stopped by signal 15"), "{}", log(&user));
    assert!(call(&user, MONITOR, 1).contains("failed"));
}

#[test]
fn the_next_run_reports_a_crash() {
    for flag in ["", "--rerun-failed"] {
        let user = user_at_night();
        let mut run = start_run(&user, &format!("{NIGHTLY} {flag}"));
        run.kill().unwrap();
        run.wait().unwrap();

        set_clock(&user, "2027-01-12T02:30:01Z");
        assert_one_line(&call(&user, &format!("{NIGHTLY} {flag} -- true"), 0), "crashed");
    }
}

#[test]
fn a_missed_time_is_reported_unless_it_was_paused_or_expected() {
    let user = user_at_night();
    let run_on = |day: u32, flag: &str| {
        set_clock(&user, &format!("2027-01-{day}T02:30:01Z"));
        call(&user, &format!("{NIGHTLY} {flag} -- true"), 0)
    };
    assert_eq!(run_on(11, ""), "");
    assert_one_line(&run_on(13, ""), "no host ran job report for 2027-01-12T02:30:00Z");
    assert_eq!(run_on(15, "--catch-up"), "");

    call(&user, "pause report --for 5d", 0);
    set_clock(&user, "2027-01-17T12:00:00Z");
    call(&user, "resume report", 0);
    assert_eq!(run_on(18, ""), "");

    // A deployment's brief pause does not excuse a later night.
    call(&user, "pause report --for 10m", 0);
    call(&user, "resume report", 0);
    assert_one_line(&run_on(20, ""), "2027-01-19T02:30:00Z");
}

#[test]
fn a_healthy_job_is_silent_across_weekends_and_clock_changes() {
    for (schedule, times) in [
        ("30 2 * * 1-5", ["01-14T01:29:40", "01-15T01:30:01", "01-18T01:29:40", "01-19T01:30:01"]),
        ("30 2 * * *", ["03-27T01:30:01", "03-28T01:00:01", "03-29T00:30:01", "03-30T00:30:01"]),
        ("30 2 * * *", ["10-30T00:30:01", "10-31T00:30:01", "11-01T01:30:01", "11-02T01:30:01"]),
        ("30 * * * *", ["03-27T23:30:01", "03-28T00:30:01", "03-28T01:30:01", "03-28T02:30:01"]),
        ("30 * * * *", ["10-30T23:30:01", "10-31T00:30:01", "10-31T01:30:01", "10-31T02:30:01"]),
        // Debian's cron does not make up for a skipped time if the hour or minute begins with `*`.
        ("0 */2 * * *", ["03-27T21:00:01", "03-27T23:00:01", "03-28T02:00:01", "03-28T04:00:01"]),
        // Nor does it repeat a time if neither does.
        ("0 0-23/2 * * *", ["10-30T22:00:01", "10-31T00:00:01", "10-31T03:00:01", "10-31T05:00:01"]),
    ] {
        let user = user_at_night();
        for time in times {
            set_clock(&user, &format!("2027-{time}Z"));
            let text =
                call(&user, &format!("job report '{schedule}' --time-zone Europe/Berlin -- echo ran"), 0);
            assert_eq!(text, "ran\n", "{schedule} at {time}");
        }
    }
}

#[test]
fn a_success_in_an_outage_is_recorded_or_explained() {
    for recovers in [true, false] {
        let mut server = Server::start(Redis::durable()).unwrap();
        let user = user_of(&server);
        let line = "job report @yearly -v --expires 10m -- sh -c 'until [ -e done ]; do sleep 0.01; done'";
        let mut run = start_until(&user, line, "locked job");

        server.kill().unwrap();
        fs::write(user.file("done"), "").unwrap();
        eventually("the release is retried", || log(&user).contains("retrying for up to 5m"));
        if recovers {
            server.restart().unwrap();
        } else {
            signal_child(&run, Signal::TERM);
        }

        assert_eq!(exit_code(run.wait().unwrap()), 0);
        assert_eq!(log(&user).contains("succeeded, and must not be repeated"), !recovers, "{}", log(&user));
        if recovers {
            assert_eq!(user.show("report")["last_run"]["outcome"], "succeeded");
        }
    }
}

#[test]
fn an_unreachable_store_is_reported_and_retried() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let user = user_of(&server);
    server.kill().unwrap();

    let mut run = command(&user, "job report @yearly -- touch ran").stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(run.stderr.take().unwrap()).lines();
    let line = lines.next().unwrap().unwrap();
    assert!(line.contains("for a minute, and keeps trying") && line.contains("refused"), "{line}");

    server.restart().unwrap();
    assert!(run.wait().unwrap().success() && user.file("ran").exists());
    assert_eq!(lines.count(), 0);
}

#[test]
fn suggested_commands_work_for_a_key_and_a_prefix_that_begin_with_a_dash() {
    let user = user_at_night();
    let show = || call(&user, "show --prefix=-p: -- -1001", 0);
    call(&user, "acquire --prefix=-p: --key=-1001", 0);

    let text = show();
    let suggested = text.lines().find_map(|line| Some(line.split_once("to break")?.1.trim())).unwrap();
    call(&user, suggested.strip_prefix("lockattr ").unwrap(), 0);
    assert!(show().contains("is free"), "{}", show());
}
