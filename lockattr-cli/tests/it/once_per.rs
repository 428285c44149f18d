//! `--once-per` and `reopen`.

use serde_json::{Value, json};

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, exit_code, output_text, terminate};

fn code_and_output(user: &User, words: &str) -> (i32, String) {
    let output = user.lockattr(words).output().unwrap();
    (exit_code(output.status), output_text(&output))
}

#[test]
fn a_reopened_window_allows_one_more_run() {
    let user = User::new();
    let job = || code_and_output(&user, "run --prefix app: -n -k k --once-per 366d -- true").0;
    let reopen = || {
        let (code, text) = code_and_output(&user, "reopen --prefix app: k --json");
        (code, serde_json::from_str::<Value>(&text).unwrap())
    };
    assert_eq!(reopen(), (1, json!({ "reopened": false, "reason": "not_used" })));
    let holder = user.start_holder("--prefix app: -k k --once-per 366d", "started; exec sleep 1000");
    assert_eq!(reopen(), (1, json!({ "reopened": false, "reason": "taken" })));
    terminate(holder);
    assert_eq!(job(), 1);
    assert_eq!(reopen(), (0, json!({ "reopened": true, "reason": null })));
    assert_eq!([job(), job()], [0, 1]);
}

#[test]
fn show_reports_a_used_window_until_it_is_reopened() {
    let server = Server::start(Redis::default()).unwrap();
    for user in [User::new(), User::with_url(&server.url())] {
        assert_eq!(code_and_output(&user, "run -k plain -- true").0, 0);
        assert!(code_and_output(&user, "show plain").1.starts_with("plain is free."));

        assert_eq!(code_and_output(&user, "run -k k --once-per 366d -- true").0, 0);
        let (_, shown) = code_and_output(&user, "show k");
        assert!(
            shown.contains("The next run may start in") && shown.contains("`lockattr reopen k`"),
            "{shown}"
        );
        assert_eq!(user.state("k"), "free");

        assert_eq!(code_and_output(&user, "reopen k").0, 0);
        assert!(code_and_output(&user, "show k").1.starts_with("k is free."));
    }
}

#[test]
fn break_says_in_json_too_that_the_window_stays_used() {
    let user = User::new();
    for (key, options, is_used) in [("job", "--once-per 366d", true), ("plain", "", false)] {
        let holder = user.start_holder(&format!("-k {key} {options}"), "started; exec sleep 1000");
        let (_, text) =
            code_and_output(&user, &format!("break {key} --json --token {}", user.show(key)["token"]));
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["window_used"], is_used, "{text}");
        terminate(holder);
    }

    assert_eq!(code_and_output(&user, "run -k failed --once-per 366d --rerun-failed -- false").0, 1);
    assert!(code_and_output(&user, "break failed --json --token 1").1.contains(r#""window_used":false"#));
}

#[test]
fn reopen_reports_an_unsupported_store() {
    let user = User::with_url("quorum:sqlite:x.db sqlite:y.db sqlite:z.db");
    assert_eq!(code_and_output(&user, "run -k k -- true").0, 0);
    let (code, text) = code_and_output(&user, "reopen k");
    assert!(code == 64 && text.contains("cannot be reopened: the quorum store"), "{text}");
}

#[test]
fn a_month_is_refused_with_what_to_write() {
    let user = User::new();
    let (code, text) = code_and_output(&user, "run --url sqlite:locks.db -n -k k --once-per 1M -- true");
    assert!(code == 64 && text.contains("`m` for minutes") && text.contains("`30d`"), "{text}");
}

/// Starts a job on a host whose clock is two days fast, and then on one whose clock is right.
#[cfg(any(feature = "etcd", feature = "kubernetes"))]
fn run_after_host_with_fast_clock(server: &Server) -> (i32, String) {
    use crate::servers::clock::{Clock, preload};

    let user = User::with_url(&server.url());
    // The boundary is half a day away, so that no window ends during the test.
    let hour = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() / 3600 % 24;
    let job = format!("run -k k -n --once-per 1d --window-offset {}h -- true", (hour + 12) % 24);
    Clock::new(&user.file("")).unwrap().forward(std::time::Duration::from_secs(2 * 86_400)).unwrap();
    let output = preload(&mut user.lockattr(&job), &user.file("")).output().unwrap();
    assert_eq!((exit_code(output.status), &*output_text(&output)), (0, ""));
    code_and_output(&user, &job)
}

#[cfg(feature = "etcd")]
#[test]
fn a_grant_dated_in_the_future_warns() {
    let (_, text) = run_after_host_with_fast_clock(
        &Server::start(crate::servers::etcd::Etcd::standalone().unwrap()).unwrap(),
    );
    assert!(text.starts_with("lockattr: warning:") && text.contains("clocks"), "{text}");
}

#[cfg(feature = "kubernetes")]
#[test]
fn kubernetes_windows_follow_the_api_servers_clock() {
    let (code, text) = run_after_host_with_fast_clock(
        &Server::start(crate::servers::kubernetes::Kubernetes::default()).unwrap(),
    );
    assert!(code == 1 && text.contains("already acquired") && !text.contains("warning"), "{text}");
}

#[test]
fn skip_done_does_not_wait_out_a_minimum_hold() {
    for options in ["", "--rerun-failed"] {
        let (user, options) = (User::new(), format!("-k k --min-hold 15s -w 40 --skip-done {options}"));
        let runs = [(); 3].map(|()| user.run_script(&options, "echo >> runs").spawn().unwrap());
        for mut run in runs {
            assert!(run.wait().unwrap().success());
        }
        assert_eq!(std::fs::read_to_string(user.file("runs")).unwrap(), "\n");
    }
}

#[test]
fn a_run_that_was_broken_is_not_done() {
    let user = User::new();
    let job = "-k job --once-per 366d --skip-done -n";
    let broken = user.run_script(job, "lockattr break job --token $LOCKATTR_TOKEN").output().unwrap();
    assert!(output_text(&broken).contains("`lockattr reopen job`"), "{}", output_text(&broken));
    let next = user.run_script(job, "echo ran").output().unwrap();
    let text = output_text(&next);
    assert!(!next.status.success() && text.contains("broken by force") && text.contains("reopen"), "{text}");
}

#[test]
fn suggested_commands_keep_the_prefix_and_warn_of_a_standby() {
    let user = User::new();
    let job = "--prefix staging: -k job --once-per 366d --rerun-failed -n";
    let script = "lockattr show job; lockattr break job --holder $LOCKATTR_TOKEN";
    let text = output_text(&user.run_script(job, script).output().unwrap());
    assert!(
        text.contains("break job --prefix staging: --token") && text.contains("`break` prevents the repeat"),
        "{text}"
    );
    let (_, suggested) = text.split_once("use `lockattr ").expect(&text);
    let (code, text) = code_and_output(&user, suggested.split('`').next().unwrap());
    assert!(code == 0 && text.contains("Otherwise nothing starts"), "{text}");
}

#[test]
fn reopen_says_when_it_erases_a_success() {
    let user = User::new();
    let reopen = |key: &str| user.lockattr(&format!("reopen {key} --json")).output().unwrap();
    assert_eq!(code_and_output(&user, "run -k done --once-per 366d --rerun-failed -- true").0, 0);
    assert_eq!(code_and_output(&user, "run -k failed --once-per 366d -- false").0, 1);
    for (key, is_erased) in [("done", true), ("failed", false)] {
        // The recipe for a run by hand reopens only if `show` has no success.
        assert_eq!(code_and_output(&user, &format!("show {key}")).1.contains("succeeded"), is_erased);
        let by_hand = format!("run -k {key} --once-per 366d --rerun-failed -n -- true");
        assert_eq!(code_and_output(&user, &by_hand).0, 1, "{key}");
        let output = reopen(key);
        assert!(output.status.success());
        let printed: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(printed, json!({ "reopened": true, "reason": null }));
        assert_eq!(output_text(&output).contains("the last run had succeeded"), is_erased, "{key}");
        assert!(!output_text(&reopen(key)).contains("succeeded"));
        assert_eq!(code_and_output(&user, &by_hand).0, 0, "{key}");
    }
}
