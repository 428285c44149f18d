//! `lockattr job`: what it requires, and when a skipped call is silent.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::outcomes::{log, user_of};
use crate::schedules::{code_and_output, set_clock};
use crate::servers::Server;
use crate::servers::clock::{Clock, preload};
use crate::servers::redis::Redis;
use crate::support::{User, eventually, terminate};

pub(crate) const NIGHTLY: &str = "job report '30 2 * * *'";

/// A user with a store, at the time of the nightly job.
pub(crate) fn user_at_night() -> User {
    let user = User::with_url("sqlite:locks.db");
    set_clock(&user, "2027-01-11T02:30:01Z");
    user
}

/// `lockattr` with the arguments of a shell `line`, on UTC and the user's clock.
pub(crate) fn command(user: &User, line: &str) -> Command {
    let mut command = user.shell(line);
    command.env("TZ", "UTC").env_remove("CRON_TZ");
    preload(&mut command, &user.file(""));
    command
}

/// Checks the exit code of `line`, and returns its output.
#[track_caller]
pub(crate) fn call(user: &User, line: &str, expected: i32) -> String {
    let (code, text) = code_and_output(&mut command(user, line));
    assert_eq!(code, expected, "{line}: {text}");
    text
}

/// Starts `line`, and waits until it has printed `words` to stderr.
pub(crate) fn start_until(user: &User, line: &str, words: &str) -> Child {
    let log = user.file("log");
    fs::remove_file(&log).ok();
    let child = command(user, line).stderr(File::create(&log).unwrap()).spawn().unwrap();
    eventually(words, || fs::read_to_string(&log).unwrap().contains(words));
    child
}

/// Starts a run of `job` that does not end by itself.
pub(crate) fn start_run(user: &User, job: &str) -> Child {
    start_until(user, &format!("{job} --expires 24h -- sh -c 'echo begun >&2; exec sleep 100'"), "begun")
}

#[test]
fn a_url_among_the_commands_arguments_is_passed_on() {
    let user = User::new();
    let line = "job report @daily --time-zone UTC --url sqlite:locks.db -- echo --url x";
    assert_eq!(code_and_output(&mut user.lockattr(line)), (0, "--url x\n".to_owned()));
}

#[test]
fn a_zone_is_required_unless_the_host_is_on_utc_all_year() {
    let user = user_at_night();
    for (zone, job, expected) in [
        ("Europe/London", "a @daily", 64),
        ("Asia/Tokyo", "b @daily", 64),
        ("Nowhere/Land", "c @daily", 64),
        ("Asia/Kolkata", "g '*/15 * * * *'", 0),
        ("Atlantic/Reykjavik", "d @daily", 0),
        ("Europe/London", "e @daily --time-zone Europe/London", 0),
        ("Asia/Tokyo", "f 'CRON_TZ=UTC @daily'", 0),
    ] {
        let (code, text) = code_and_output(command(&user, &format!("job {job} -- true")).env("TZ", zone));
        assert!(code == expected && text.contains("--time-zone") == (code == 64), "{zone}, {job}: {text}");
    }
}

#[test]
fn runs_are_shared_with_run_and_a_copied_name_warns() {
    let user = user_at_night();
    let run = "run -k report --once-per '30 2 * * *' --skip-done -- echo ran";
    assert_eq!(call(&user, &format!("{NIGHTLY} -- echo ran"), 0), "ran\n");
    assert_eq!(call(&user, run, 0), "");

    for flag in ["", "--json"] {
        let text = call(&user, &format!("{NIGHTLY} {flag} -- false"), 0);
        assert!(text.contains("this host has already run") && text.contains("--catch-up"), "{text}");
    }

    set_clock(&user, "2027-01-12T02:30:01Z");
    assert_eq!(call(&user, run, 0), "ran\n");
    assert_eq!(call(&user, &format!("{NIGHTLY} --catch-up -- false"), 0), "");
}

#[test]
fn a_manual_call_does_not_use_up_a_run() {
    let user = user_at_night();
    call(&user, &format!("{NIGHTLY} -- true"), 0);

    set_clock(&user, "2027-01-12T02:30:01Z");
    call(&user, "run -k report -- true", 0);
    assert_eq!(call(&user, &format!("{NIGHTLY} -- echo ran"), 0), "ran\n");

    call(&user, "run -k new -- true", 0);
    let text = call(&user, "job new '30 2 * * *' -- echo ran", 1);
    assert!(text.contains("reopen new"), "{text}");
}

#[test]
fn a_failed_run_is_repeated_only_on_request() {
    for flag in ["", "--rerun-failed"] {
        let user = user_at_night();
        call(&user, &format!("{NIGHTLY} {flag} -- sh -c 'exit 24'"), 24);
        call(&user, &format!("{NIGHTLY} {flag} --catch-up -- touch ran"), i32::from(flag.is_empty()));
        assert_eq!(user.file("ran").exists(), !flag.is_empty());
    }
}

#[test]
fn background_processes_finish_unless_they_reach_max_hold() {
    let user = user_at_night();
    assert_eq!(call(&user, "job a @daily --kill-after 0.1 -- sh -c '(sleep 1; echo ran) &'", 0), "ran\n");
    call(&user, "job b @daily --max-hold 0.1 -- sh -c 'tail -f /dev/null &'", 75);
}

#[test]
fn the_default_wait_outlasts_a_run_that_crashes_at_its_limit() {
    let user = user_at_night();
    let run = start_run(&user, NIGHTLY);

    let standby = format!("{NIGHTLY} -v --max-hold 2h --expires 3m --lock-delay 4s -- true");
    terminate(start_until(&user, &standby, "waiting up to 3h 3m 4s"));
    terminate(run);
}

#[test]
fn a_capped_wait_is_silent_only_behind_this_times_run() {
    // The window of 02:30 begins at 02:29:30, and its waits end at 02:34:00.
    for (started, expected) in [("02:29:01", 1), ("02:29:31", 0), ("02:30:01", 0)] {
        let user = User::with_url("sqlite:locks.db");
        // `set_clock` would replace the files that the running job has mapped.
        let mut clock = Clock::new(&user.file("")).unwrap();
        clock.back(UNIX_EPOCH.elapsed().unwrap()).unwrap();
        let epoch = Instant::now();
        let mut offset = UNIX_EPOCH;
        let mut advance_to = |time: &str| {
            let next = humantime::parse_rfc3339(&format!("2027-01-11T{time}Z")).unwrap() - epoch.elapsed();
            clock.forward(next.duration_since(offset).unwrap()).unwrap();
            offset = next;
        };

        let job = "job report '*/5 * * * *'";
        advance_to(started);
        let run = start_run(&user, job);

        advance_to("02:31:00");
        call(&user, &format!("{job} -w 0.1 -- true"), 1);

        advance_to("02:33:59.7");
        let text = call(&user, &format!("{job} -- echo ran"), expected);
        assert_eq!(text.is_empty(), expected == 0, "{started}: {text}");
        call(&user, "run -k report --once-per '*/5 * * * *' --skip-done -w 1h -- true", 1);
        terminate(run);
    }
}

#[test]
fn only_the_default_lease_without_reruns_grows_with_the_wait() {
    for (job, seconds) in [
        ("'30 2 * * *'", 300.0),
        ("'30 2 * * *' -w forever", 300.0),
        ("'30 2 * * *' -w 20m", 120.0),
        ("'*/30 * * * *'", 174.0),
        ("'* * * * *'", 60.0),
        ("'30 2 * * *' --rerun-failed", 60.0),
        ("'30 2 * * *' --expires 40s", 40.0),
    ] {
        let shown = call(&user_at_night(), &format!("job report {job} -- lockattr show report --json"), 0);
        let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
        let left = shown["expires_in_ms"].as_f64().unwrap() / 1000.0;
        assert!(seconds - 25.0 < left && left <= seconds, "{job}: {left}");
    }
}

#[test]
fn break_stops_a_job_long_before_a_third_of_its_default_lease() {
    let user = user_at_night();
    let mut run = start_until(&user, &format!("{NIGHTLY} -v -- sleep 150"), "locked job");
    call(&user, &format!("break report --token {}", user.show("report")["token"]), 0);

    eventually("the loss is noticed", || log(&user).contains("lost the lock"));
    assert_eq!(run.wait().unwrap().code(), Some(75));
}

#[test]
fn a_default_job_survives_an_outage_of_a_minute() {
    let mut server = Server::start(Redis::durable()).unwrap();
    let user = user_of(&server);
    let script = "echo begun >&2; until [ -e back ]; do sleep 0.2; done";
    let due = humantime::format_rfc3339(SystemTime::now()).to_string();
    let mut run =
        start_until(&user, &format!("job report '0 {} * * *' -- sh -c '{script}'", &due[11..13]), "begun");

    server.kill().unwrap();
    std::thread::sleep(Duration::from_secs(60));
    server.restart().unwrap();
    fs::write(user.file("back"), "").unwrap();

    assert!(run.wait().unwrap().success());
    assert_eq!(log(&user), "begun\n");
}
