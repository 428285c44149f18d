//! Work that a command leaves in the background.

use std::fs;
use std::process::Child;

use rustix::process::Signal;
use serde_json::Value;

use crate::jobs::{NIGHTLY, call, start_until, user_at_night};
use crate::outcomes::log;
use crate::schedules::code_and_output;
use crate::support::{User, eventually, exit_code, is_running, signal_child, signal_pid, terminate};

const JOB: &str = "-k k --once-per 366d --rerun-failed --kill-after 0.1";
const NESTED: &str = "lockattr run -k inner --wait-for-children --expires 5m --kill-after 1 --";

/// Returns once only the command's child is left, which runs until the file `go` exists.
fn start_waiting_run(user: &User, options: &str) -> Child {
    let script = "(until [ -e go ]; do sleep 0.02; done; sleep 0.5; touch uploaded) & started";
    let run = user.start_holder(&format!("{JOB} --wait-for-children {options}"), script);
    eventually("the command exits", || !is_running(user.wait_for_number("pid")));
    run
}

#[test]
fn a_run_whose_children_are_terminated_fails_and_is_repeated() {
    for (code, expected) in [(0, 75), (3, 3)] {
        let user = User::new();
        let printed = user.call(&format!("run {JOB} -c 'tail -f /dev/null & exit {code}'"), expected);
        assert!(printed.contains("--wait-for-children") && printed.contains("as a failure"), "{printed}");
        assert_eq!(user.show("k")["last_run"]["outcome"], "failed");
        assert_eq!(user.call(&format!("run {JOB} -n -- echo again"), 0), "again\n");
    }
    // A script that ends its tunnel succeeds.
    assert_eq!(User::new().call(r#"run -k k -c 'tail -f /dev/null & trap "kill $!" EXIT'"#, 0), "");

    for (script, expected) in [("tail -f /dev/null &", true), ("true", false)] {
        let (_, printed) = code_and_output(&mut User::new().run_script(&format!("{JOB} --json"), script));
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap()["children_terminated"], expected);
    }
}

#[test]
fn awaited_children_finish_under_the_lock() {
    let user = User::new();
    let mut run = start_waiting_run(&user, "");
    assert_eq!(user.state("k"), "held");
    fs::write(user.file("go"), "").unwrap();
    assert!(run.wait().unwrap().success() && user.file("uploaded").exists());
    assert_eq!(user.show("k")["last_run"]["outcome"], "succeeded");
}

#[test]
fn a_run_whose_awaited_children_are_stopped_fails() {
    // A shell's background processes ignore SIGINT.
    for (options, signal, code) in
        [("--max-hold 2", None, 75), ("", Some(Signal::TERM), 143), ("", Some(Signal::INT), 130)]
    {
        let user = User::new();
        let mut run = start_waiting_run(&user, options);
        if let Some(signal) = signal {
            signal_child(&run, signal);
        }
        assert_eq!(exit_code(run.wait().unwrap()), code);
        assert_eq!(user.show("k")["last_run"]["outcome"], "failed");
    }
}

#[test]
fn a_lost_lock_stops_awaited_children() {
    let user = User::new();
    let run = start_waiting_run(&user, "--expires 6 --json");
    let token = &user.show("k")["token"];
    assert!(user.lockattr(&format!("break k --token {token}")).output().unwrap().status.success());
    let report: Value = serde_json::from_slice(&run.wait_with_output().unwrap().stderr).unwrap();
    assert!(report["code"] == 75 && report["success_recorded"].is_null(), "{report}");
}

#[test]
fn children_that_a_forwarded_signal_terminates_are_reported() {
    let user = User::new();
    let run = user.start_holder("-k k --kill-after 20", "(sleep 1; started; tail -f /dev/null) &");
    signal_child(&run, Signal::TERM);
    assert!(
        String::from_utf8(run.wait_with_output().unwrap().stderr).unwrap().contains("--wait-for-children")
    );
}

#[test]
fn a_job_names_a_leftover_that_blocks_its_next_run() {
    for nested in ["", NESTED] {
        assert_names_leftover(nested);
    }
}

fn assert_names_leftover(nested: &str) {
    let user = user_at_night();
    // The job's wait is too short to create the store.
    call(&user, "run -k other -- true", 0);
    let line = format!("job report '* * * * * *' -- {nested} sh -c 'tail -f /dev/null & echo $! > pid'");
    let mut run = start_until(&user, &line, "due again");
    let tunnel = user.wait_for_number("pid");
    assert!(log(&user).contains(&format!("process {tunnel} (")), "{}", log(&user));

    // Two more scheduled times pass during this wait.
    call(&user, "run -k report -w 2 -- true", 1);
    signal_pid(tunnel, Signal::TERM);
    assert!(run.wait().unwrap().success());
    assert_eq!(log(&user).lines().count(), 1, "{}", log(&user));
}

#[test]
fn max_hold_names_a_leftover() {
    for (flag, nested) in [("", ""), ("--json", ""), ("", NESTED)] {
        let text = call(
            &user_at_night(),
            &format!("{NIGHTLY} {flag} --max-hold 5 -- {nested} sh -c 'tail -f /dev/null &'"),
            75,
        );
        assert!(text.contains("(tail) in the background") && !text.contains("--kill-after"), "{text}");
    }
}

#[test]
fn a_job_says_when_it_cuts_a_clean_up_short() {
    for (action, signal) in [("", "SIGKILL"), ("trap - TERM", "SIGTERM")] {
        for nested in ["", NESTED] {
            let user = user_at_night();
            let program = format!("trap '{action}' TERM; echo begun >&2; while :; do sleep 0.05; done");
            fs::write(user.file("program"), program).unwrap();
            let line = format!("{NIGHTLY} --kill-after 1 -- {nested} sh -c 'sh program; exit'");
            terminate(start_until(&user, &line, "begun"));

            let text = log(&user);
            assert!(text.contains(&format!("sent {signal} to process")), "{text}");
            assert!(text.contains("--kill-after from 1s") && text.contains("here 1m 40s"), "{text}");
        }
    }
}
