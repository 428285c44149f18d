//! Recording the success of a `--rerun-failed` run whose store fails, or whose lease ends, before the release.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Child;
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, eventually, exit_code, output_text, signal_child};

const WARNING: &str = "the job may run again";
const UNTIL_DONE: &str = "started; until [ -e done ]; do sleep 0.01; done";

fn finish_command(user: &User) {
    fs::write(user.file("done"), "").unwrap();
}

/// Reads stderr up to a line that contains `words`. Output that follows it immediately may be lost.
fn wait_for_stderr_line(run: &mut Child, words: &str) -> String {
    let mut lines = BufReader::new(run.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
    lines.find(|line| line.contains(words)).unwrap()
}

fn success_recorded_field(output: &str) -> Value {
    let report: Value = serde_json::from_str(output.lines().last().unwrap()).expect(output);
    report.get("success_recorded").expect(output).clone()
}

fn code_and_warning_count(run: Child) -> (i32, usize) {
    let output = run.wait_with_output().unwrap();
    (exit_code(output.status), output_text(&output).matches(WARNING).count())
}

#[test]
fn a_success_is_recorded_after_an_outage_that_outlasts_the_lease() {
    const EXPIRES: Duration = Duration::from_secs(6);
    for limit in ["--once-per 366d", "--min-hold 1h"] {
        let mut server = Server::start(Redis::durable()).unwrap();
        let (user, job) = (User::with_url(&server.url()), format!("-k job {limit} --rerun-failed"));
        let mut run = user.start_holder(&format!("{job} -v --expires {}", EXPIRES.as_secs()), UNTIL_DONE);
        server.kill().unwrap();
        finish_command(&user);
        wait_for_stderr_line(&mut run, "retrying for up to");
        // The store is down, so the expiry cannot be observed.
        std::thread::sleep(EXPIRES);
        server.restart().unwrap();
        assert_eq!(code_and_warning_count(run), (0, 0), "{limit}");
        let repeat = user.run_script(&format!("{job} -n -E 3"), "true").output().unwrap();
        assert_eq!(exit_code(repeat.status), 3, "{limit}: {}", output_text(&repeat));
    }
}

#[test]
fn a_signal_ends_the_retries_and_only_a_success_causes_a_warning() {
    for (options, code, retry_limit, warning_count) in
        [("--rerun-failed", 0, "up to 5m", 1), ("--rerun-failed", 3, "up to 30s", 0), ("", 0, "up to 30s", 0)]
    {
        let mut server = Server::start(Redis::default()).unwrap();
        let user = User::with_url(&server.url());
        let options = format!("-k job --once-per 366d --expires 10m -v {options}");
        let mut run = user.start_holder(&options, &format!("{UNTIL_DONE}; exit {code}"));
        server.kill().unwrap();
        finish_command(&user);
        let line = wait_for_stderr_line(&mut run, "retrying for up to");
        assert!(line.contains(retry_limit), "{line}");
        signal_child(&run, Signal::TERM);
        assert_eq!(code_and_warning_count(run), (code, warning_count), "{options}");
    }
}

#[test]
fn a_success_after_a_takeover_causes_one_warning() {
    // Use Redis, because a process that is stopped during a SQLite write blocks all others.
    let server = Server::start(Redis::default()).unwrap();
    let (user, job) = (User::with_url(&server.url()), "-k job --once-per 366d --rerun-failed");
    let run = user.start_holder(&format!("{job} --expires 1s --on-lost warn --json"), UNTIL_DONE);
    signal_child(&run, Signal::STOP);
    eventually("the lease expires", || user.state("job") != "held");
    assert_eq!(exit_code(user.run_script(&format!("{job} -w 40s"), "exit 3").status().unwrap()), 3);
    finish_command(&user);
    signal_child(&run, Signal::CONT);
    let output = run.wait_with_output().unwrap();
    let text = output_text(&output);
    assert_eq!((exit_code(output.status), text.matches(WARNING).count()), (75, 1), "{text}");
    assert_eq!(success_recorded_field(&text), false, "{text}");

    assert!(text.contains("repeat this run with `true` as its command"), "{text}");
    assert_eq!(exit_code(user.run_script(job, "true").status().unwrap()), 0);
    assert_eq!(exit_code(user.run_script(&format!("{job} -n -E 3"), "true").status().unwrap()), 3);
}

#[test]
fn a_long_wait_to_record_a_success_is_announced_once_without_verbose() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let user = User::with_url(&server.url());
    let mut run = user.start_holder("-k job --once-per 366d --rerun-failed --expires 10m", UNTIL_DONE);
    server.kill().unwrap();
    finish_command(&user);
    let notice = wait_for_stderr_line(&mut run, "waiting");
    assert!(notice.contains("up to 4m 57s for the store to record the success of job"), "{notice}");
    server.restart().unwrap();
    let output = run.wait_with_output().unwrap();
    assert_eq!((exit_code(output.status), &*output_text(&output)), (0, ""));
}

#[test]
fn json_reports_a_recorded_success_only_for_a_successful_rerun_failed_run() {
    for (options, script, expected) in [
        ("--rerun-failed", "true", Value::Bool(true)),
        ("--rerun-failed", "exit 3", Value::Null),
        ("", "true", Value::Null),
    ] {
        let user = User::new();
        let output =
            user.run_script(&format!("-k job --once-per 366d --json {options}"), script).output().unwrap();
        assert_eq!(success_recorded_field(&output_text(&output)), expected, "{options} {script}");
    }
}

#[test]
fn retries_that_outlast_the_lease_report_that_it_has_expired() {
    const EXPIRES: Duration = Duration::from_secs(6);
    let mut server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    let options = format!("-k job --once-per 366d --rerun-failed --expires {}", EXPIRES.as_secs());
    let mut run = user.start_holder(&options, UNTIL_DONE);
    server.kill().unwrap();
    finish_command(&user);
    wait_for_stderr_line(&mut run, "waiting up to");
    // The store is down, so the expiry cannot be observed.
    std::thread::sleep(EXPIRES);
    signal_child(&run, Signal::TERM);
    let text = output_text(&run.wait_with_output().unwrap());
    assert!(text.contains("the lock has expired") && !text.contains("expires within"), "{text}");
}
