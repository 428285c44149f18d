//! What standbys and operators see after a run succeeds, fails, crashes, hangs or is broken.

use std::fs;
use std::process::{Child, Stdio};
use std::sync::LazyLock;
use std::time::UNIX_EPOCH;

use rustix::process::Signal;
use serde_json::Value;

use crate::schedules::code_and_output;
use crate::support::{User, eventually, exit_code, output_text, signal_child, terminate};

const HANG: &str = "started; exec sleep 1000";
const SILENT_SKIP: (i32, String) = (0, String::new());

/// The options of a daily job whose window boundary is half a day away.
fn job(key: &str, options: &str) -> String {
    static OFFSET_HOURS: LazyLock<u64> =
        LazyLock::new(|| (UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600 + 12) % 24);
    format!("-k {key} --once-per 1d --window-offset {}h --rerun-failed {options}", *OFFSET_HOURS)
}

/// Calls the job with a command that exits with 9, which shows whether it ran.
fn call(user: &User, key: &str, options: &str) -> (i32, String) {
    code_and_output(&mut user.run_script(&job(key, options), "exit 9"))
}

fn spawn_standby(user: &User, key: &str, script: &str) -> Child {
    user.run_script(&job(key, "--skip-done -w 100s"), script).stderr(Stdio::piped()).spawn().unwrap()
}

fn code_and_stderr(run: Child) -> (i32, String) {
    let output = run.wait_with_output().unwrap();
    (exit_code(output.status), output_text(&output))
}

fn done_field(user: &User, key: &str) -> Value {
    let (_, text) = call(user, key, "-n -E 0 --json");
    serde_json::from_str::<Value>(text.lines().last().unwrap()).unwrap()["done"].clone()
}

/// Checks the last run in JSON and the health check's exit code, and returns the text of `show`.
fn assert_last_run(user: &User, key: &str, outcome: &str, health_code: i32) -> String {
    let last_run = &user.show(key)["last_run"];
    assert_eq!(last_run["outcome"], outcome, "{last_run}");
    assert!(last_run["age_ms"].is_number(), "{last_run}");
    humantime::parse_rfc3339(last_run["started_at"].as_str().unwrap()).unwrap();
    let (code, text) = code_and_output(&mut user.lockattr(&format!("show {key} --succeeded-within 1h")));
    assert_eq!(code, health_code, "{text}");
    text
}

fn assert_success_is_done(user: &User) {
    assert_eq!(code_and_output(&mut user.lockattr("show ok --succeeded-within 1h")).0, 1);
    let primary = user.start_holder(&job("ok", ""), "started; until [ -e finish ]; do sleep 0.01; done");
    let (standby, holder) = (spawn_standby(user, "ok", "exit 9"), format!("by process {} on", primary.id()));
    assert!(assert_last_run(user, "ok", "running", 0).contains("only if its wait outlasts the lease"));
    assert_eq!(call(user, "ok", "-n -E 0"), SILENT_SKIP);
    assert_eq!(call(user, "ok", "-w 0 -E 0"), SILENT_SKIP);
    assert_eq!(done_field(user, "ok"), false);
    for (options, expected_code, start) in [
        ("-w 1s -E 0", 0, "lockattr: warning:"),
        ("-w 1s -E 0 --json", 0, "lockattr: warning:"),
        ("-n --skip-done", 1, "lockattr: ok is"),
        ("-n --skip-done -E 3", 3, "lockattr: ok is"),
    ] {
        let (code, text) = call(user, "ok", options);
        assert!(code == expected_code && text.starts_with(start), "{options}: {code}, {text}");
        assert!(text.contains("held for") && text.contains(&holder), "{options}: {text}");
    }

    fs::write(user.file("finish"), "").unwrap();
    assert_eq!(code_and_stderr(primary).0, 0);
    assert_eq!(code_and_stderr(standby), SILENT_SKIP);
    assert_eq!(call(user, "ok", "-w 1s -E 0"), SILENT_SKIP);
    assert_eq!(done_field(user, "ok"), true);
    let shown = assert_last_run(user, "ok", "succeeded", 0);
    assert!(shown.contains("last run succeeded") && !shown.contains("reopen"), "{shown}");
    assert_eq!(code_and_output(&mut user.lockattr("show ok --succeeded-within 1ms")).0, 1);
}

fn assert_failure_is_rerun(user: &User) {
    assert_eq!(call(user, "bad", "").0, 9);
    let shown = assert_last_run(user, "bad", "failed", 1);
    assert!(shown.contains("last run failed") && !shown.contains("reopen"), "{shown}");

    let list = |options: &str| code_and_output(&mut user.lockattr(&format!("list bad {options}"))).1;
    assert_eq!([list("--json"), list("--json --recent 1ms")], ["[]\n", "[]\n"]);
    let recent: Value = serde_json::from_str(&list("--json --recent 1h")).unwrap();
    assert_eq!(recent[0]["last_run"]["outcome"], "failed", "{recent}");
    let table = list("--recent 1h");
    assert!(table.contains("OUTCOME") && table.contains("failed"), "{table}");
    assert_eq!(call(user, "bad", "-n --skip-done").0, 9);
}

fn assert_crash_is_rerun(user: &User) {
    let mut primary = user.start_holder(&job("crash", "--expires 3s"), HANG);
    signal_child(&primary, Signal::KILL);
    primary.wait().unwrap();
    eventually("the lease expires", || user.state("crash") == "free");
    let shown = assert_last_run(user, "crash", "expired", 1);
    assert!(shown.contains("last run crashed") && !shown.contains("reopen"), "{shown}");
    assert_eq!(user.show("crash")["last_run"]["holder"]["pid"], primary.id());
    assert_eq!(call(user, "crash", "--skip-done").0, 9);
}

fn assert_broken_run_is_not_done(user: &User) {
    let primary = user.start_holder(&job("cut", ""), HANG);
    let token = user.show("cut")["token"].to_string();
    assert_eq!(code_and_output(user.lockattr("break cut --token").arg(token)).0, 0);
    for (options, expected_code) in [("-n -E 0", 0), ("-n --skip-done", 1)] {
        let (code, text) = call(user, "cut", options);
        assert!(code == expected_code && text.contains("broken by force"), "{options}: {code}, {text}");
    }
    let shown = assert_last_run(user, "cut", "force_released", 1);
    assert!(shown.contains("`lockattr reopen cut`"), "{shown}");
    terminate(primary);
}

fn assert_hung_run_is_stopped_before_the_standby_starts(user: &User) {
    // The command exits with 0 when asked to, but leaves a process behind that only SIGKILL ends.
    let script = "sh -c 'trap \"\" TERM; echo $$ > stubborn; exec sleep 1000' & trap 'exit 0' TERM; \
                  until [ -s stubborn ]; do sleep 0.01; done; started; wait";
    // The lease outlasts the standby's wait, so only a release lets the standby run.
    let primary = user.start_holder(&job("hung", "--max-hold 2s --kill-after 500ms --expires 2m"), script);
    let standby = spawn_standby(user, "hung", "! grep -qs '^State:.[^ZX]' /proc/$(cat stubborn)/status");
    let (code, text) = code_and_stderr(primary);
    assert!(code == 75 && text.matches("--max-hold 2s").count() == 1, "{code}, {text}");
    let standby_pid = standby.id();
    assert_eq!(code_and_stderr(standby), (0, String::new()));
    assert_last_run(user, "hung", "succeeded", 0);
    assert_eq!(user.show("hung")["last_run"]["holder"]["pid"], standby_pid);
}

/// Runs the scenarios in parallel, each with its own key and directory.
fn assert_every_outcome(url: &str) {
    assert_eq!(code_and_output(&mut User::with_url(url).run_script("-k setup", "true")).0, 0);
    let scenarios: [fn(&User); 5] = [
        assert_success_is_done,
        assert_failure_is_rerun,
        assert_crash_is_rerun,
        assert_broken_run_is_not_done,
        assert_hung_run_is_stopped_before_the_standby_starts,
    ];
    std::thread::scope(|scope| {
        for scenario in scenarios {
            scope.spawn(move || scenario(&User::with_url(url)));
        }
    });
}

#[test]
fn sqlite_tells_every_outcome_apart() {
    let owner = User::new();
    assert_every_outcome(&format!("sqlite:{}", owner.file("locks.db").display()));
}

macro_rules! tells_every_outcome_apart {
    ($($name:ident, $feature:literal: $program:expr;)*) => {$(
        #[cfg(feature = $feature)]
        #[test]
        fn $name() {
            let server = crate::servers::Server::start($program).unwrap();
            assert_every_outcome(&server.url());
        }
    )*};
}

tells_every_outcome_apart! {
    redis_tells_every_outcome_apart, "redis": crate::servers::redis::Redis::durable();
    postgres_tells_every_outcome_apart, "postgres": crate::servers::postgres::Postgres::default().migrating();
    etcd_tells_every_outcome_apart, "etcd": crate::servers::etcd::Etcd::standalone().unwrap();
}

#[test]
fn max_hold_stops_only_a_command_that_outlasts_it() {
    let user = User::new();
    assert_eq!(code_and_output(&mut user.run_script("-k k --max-hold 1h", "exit 3")), (3, String::new()));
    for on_lost in ["kill", "warn"] {
        let options = format!("-k k -n --max-hold 200ms --on-lost {on_lost} --json");
        let (code, text) = code_and_output(&mut user.run_script(&options, "exec sleep 1000"));
        let report: Value = serde_json::from_str(&text).unwrap();
        assert!(code == 75 && report["outcome"] == "lost" && text.contains("--max-hold 200ms"), "{text}");
        assert_eq!(user.state("k"), "free");
    }
}

#[test]
fn a_minimum_hold_is_done() {
    let user = User::new();
    let deliver = |script| {
        code_and_output(&mut user.run_script("-k k -n --min-hold 1h --rerun-failed --skip-done", script))
    };
    assert_eq!(["exit 3", "true", "exit 4"].map(deliver), [(3, String::new()), SILENT_SKIP, SILENT_SKIP]);
}

#[test]
fn a_share_leaves_the_outcome_unknown() {
    let user = User::new();
    let assert_unknown = |(code, text): (i32, String), expected_code: i32| {
        assert_eq!(code, expected_code, "{text}");
        assert!(text.contains("outcome is unknown") && !text.contains("reopen"), "{text}");
    };
    assert!(user.run_script(&job("erased", ""), "true").status().unwrap().success());

    for (key, share) in [("read", "--shared"), ("permit", "--permits 2"), ("erased", "--shared")] {
        assert!(user.run_script(&format!("-k {key} -w 100s {share}"), "true").status().unwrap().success());
        assert_unknown(call(&user, key, "-n --skip-done"), 1);
        assert_unknown(call(&user, key, "-n -E 0"), 0);
    }
    assert_unknown(code_and_output(&mut user.lockattr("show erased --succeeded-within 1h")), 1);

    let reader = user.start_holder("-k erased --shared", HANG);
    let token = user.show("erased")["token"].to_string();
    let (code, text) = code_and_output(user.lockattr("break erased --token").arg(token));
    terminate(reader);
    assert!(code == 0 && !text.contains("reopen"), "{code}: {text}");
}

#[test]
fn a_failed_health_check_names_its_cause() {
    let user = User::new();
    assert!(user.run_script("-k webhook", "true").status().unwrap().success());
    assert_eq!(call(&user, "bad", "").0, 9);
    for (key, cause) in [
        ("never", "No run is recorded"),
        ("webhook", "with a window and --rerun-failed"),
        ("webhook", "last run ended; runs of this kind record no outcome"),
        ("bad", "No recorded success started within 1h"),
    ] {
        let (code, text) = code_and_output(&mut user.lockattr(&format!("show {key} --succeeded-within 1h")));
        assert!(code == 1 && text.contains(cause), "{code}: {text}");
    }
}

#[test]
fn redis_keeps_a_plain_run_for_a_week() {
    use crate::servers::{Server, redis::Redis};

    let server = Server::start(Redis::default()).unwrap();
    assert!(User::with_url(&server.url()).run_script("-k k", "true").status().unwrap().success());
    let reply = Redis::send(server.endpoint.address(), &["TTL", "lockattr:k"]).unwrap();
    assert!(reply[1..].trim().parse::<u32>().unwrap() > 7 * 24 * 3600 - 60, "{reply}");
}
