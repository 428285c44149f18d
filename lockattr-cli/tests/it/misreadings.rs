//! Output that could be taken for "all is well", or could lead to the wrong process.

use rustix::process::Signal;

use crate::jobs::{NIGHTLY, call, user_at_night};
use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, eventually, signal_child, terminate};

const HOLD: &str = "started; exec sleep 1000";

#[test]
fn a_template_or_part_of_a_key_is_not_just_called_free() {
    let user = User::with_url("sqlite:locks.db");
    let holder = user.start_holder("-k account:org%3A42", HOLD);

    for name in ["'account:{id}'", "account", "account:org:42"] {
        let text = user.call(&format!("show {name}"), 0);
        assert!(text.contains(" is free, unless this is a template"), "{text}");
        assert!(text.contains("`lockattr list account`"), "{text}");
    }
    assert!(user.call("list account", 0).contains("account:org%3A42"));

    for pattern in ["'account:*'", "'account:{id}'"] {
        assert!(user.call(&format!("list {pattern}"), 0).contains("not a pattern"), "{pattern}");
    }
    terminate(holder);
}

#[test]
fn the_token_in_list_never_ends_another_holder_than_the_one_beside_it() {
    let user = User::with_url("sqlite:locks.db");
    let start = || user.start_holder("-k api --permits 4", HOLD);
    let [first, second, mut third] = [start(), start(), start()];
    assert!(user.call("show api", 0).contains("3 of 4 permits"));

    let listed = user.call("list", 0);
    let rows: Vec<Vec<&str>> = listed.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
    let pids = [rows[0][2], rows[1][1], rows[2][1]];
    assert_eq!(pids, [&third, &first, &second].map(|holder| holder.id().to_string()), "{listed}");

    let token = rows[0].last().unwrap();
    let ended = user.call(&format!("break api --holder {token}"), 0);
    assert!(ended.contains(&format!("process {} ", third.id())), "{ended}");
    signal_child(&third, Signal::TERM);
    third.wait().unwrap();

    // That holder has left, and the token is still the key's.
    assert!(user.call("list", 0).contains(token));
    user.call(&format!("break api --holder {token}"), 1);
    user.call(&format!("break api --token {token}"), 0);
    [first, second].into_iter().for_each(terminate);
}

#[test]
fn show_tells_a_holder_that_renews_from_one_that_has_stopped() {
    // Use Redis, because a process that is stopped during a SQLite write blocks all others.
    let server = Server::start(Redis::default()).unwrap();
    let user = User::with_url(&server.url());
    let renewal = |key: &str| {
        let text = user.call(&format!("show {key}"), 0);
        text.lines().find(|line| line.starts_with("  renewed")).expect(&text).to_owned()
    };

    let patient = user.start_holder("-k long --expires 1h", HOLD);
    assert!(renewal("long").contains("not yet (automatic renewals come at least every 20m)"));

    let holder = user.start_holder("-k k --expires 30s", HOLD);
    eventually("a renewal", || renewal("k").contains("s ago (automatic renewals come at least every 10s)"));
    signal_child(&holder, Signal::STOP);
    eventually("an overdue renewal", || renewal("k").contains("s ago, which is overdue"));
    // A healthy holder that does not renew looks the same.
    assert!(renewal("k").contains("unless this is a ticket or has `renew = false`"));

    signal_child(&holder, Signal::CONT);
    [patient, holder].into_iter().for_each(terminate);
}

#[cfg(feature = "etcd")]
#[test]
fn show_admits_that_a_store_without_a_clock_hides_a_crash() {
    let server = Server::start(crate::servers::etcd::Etcd::standalone().unwrap()).unwrap();
    let user = User::with_url(&server.url());
    let holder = user.start_holder("-k k", HOLD);
    assert!(user.call("show k", 0).contains("renewed  unknown"));
    terminate(holder);
}

#[test]
fn a_jobs_outcome_comes_first_and_its_run_has_no_holder() {
    for (options, code, outcome, advice) in [
        ("-- true", 0, "succeeded", "its window is used"),
        ("-- false", 1, "failed", "`lockattr reopen report`"),
        ("--rerun-failed -- false", 1, "failed", "\nreport is free.\nA waiting standby or a new call"),
    ] {
        let user = user_at_night();
        call(&user, &format!("{NIGHTLY} {options}"), code);

        let text = call(&user, "show report", 0);
        assert!(text.starts_with(&format!("report: the last run {outcome}")), "{text}");
        assert!(text.contains(advice) && text.contains("run by") && !text.contains("holder"), "{text}");
    }
}

#[test]
fn an_ordinary_lock_has_no_outcome_in_list() {
    let user = User::with_url("sqlite:locks.db");
    user.call("run -k k -- true", 0);
    assert!(user.call("list --recent 1h", 0).trim_end().ends_with(" ago"));
    assert_eq!(user.show("k")["last_run"]["outcome"], "unknown");
}

#[test]
fn a_stale_token_does_not_read_as_a_free_key() {
    let user = User::with_url("sqlite:locks.db");
    let holder = user.start_holder("-k outbox", HOLD);
    let text = user.call("break outbox --token 1", 1);
    assert!(text.contains("token 1 does not hold outbox") && !text.contains("is not held"), "{text}");
    terminate(holder);
}

#[test]
fn a_run_that_was_broken_reports_no_recorded_success() {
    let user = User::with_url("sqlite:locks.db");
    let run = "run --json -k k --once-per 366d --rerun-failed -c 'lockattr break k --token $LOCKATTR_TOKEN'";
    let text = user.call(run, 75);
    assert!(text.contains(r#""success_recorded":false"#) && !text.contains("may run again"), "{text}");
}

#[test]
fn status_is_not_taken_for_pause() {
    let text = User::new().call("status", 64);
    assert!(text.contains("'list'") && !text.contains("pause"), "{text}");
}
