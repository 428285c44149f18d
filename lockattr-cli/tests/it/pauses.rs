//! `lockattr pause` and `resume`, and how the other subcommands treat a pause.

use serde_json::Value;

use crate::jobs::{NIGHTLY, call, start_run, start_until, user_at_night};
use crate::outcomes::user_of;
use crate::schedules::set_clock;
use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, terminate};

fn json(user: &User, line: &str, code: i32) -> Value {
    serde_json::from_str(&call(user, &format!("{line} --json"), code)).unwrap()
}

fn paused_after_success() -> User {
    let user = user_at_night();
    call(&user, &format!("{NIGHTLY} --rerun-failed -- true"), 0);
    let text = call(&user, "pause report --for 3d", 0);
    assert!(text.contains("until 2027-01-14T02:3"), "{text}");
    user
}

#[test]
fn only_resume_ends_a_pause_and_the_success_stays() {
    let user = paused_after_success();
    for line in ["show report", "list"] {
        let text = call(&user, line, 0);
        assert!(text.contains("paused until 2027-01-14T02:3"), "{text}");
        assert!(text.contains("`lockattr resume report`") && !text.contains("break"), "{text}");
    }

    let token = json(&user, "show report", 0)["token"].to_string();
    for line in ["break report --token N", "break report --holder N", "reopen report"] {
        let text = call(&user, &line.replace('N', &token), 1);
        assert!(text.contains("`lockattr resume report`"), "{line}: {text}");
    }
    assert_eq!(json(&user, "reopen report", 1)["reason"], "paused");
    let listed = json(&user, "list", 0);
    assert!(listed[0]["paused"] == true && listed[0]["state"] == "kept", "{listed}");

    assert_eq!(json(&user, "resume report", 0)["changed"], true);
    assert_eq!(json(&user, "resume report", 1)["reason"], "not_paused");
    assert_eq!(json(&user, "show report --succeeded-within 1h", 0)["paused"], false);
    assert_eq!(call(&user, &format!("{NIGHTLY} --rerun-failed --catch-up -- false"), 0), "");
}

#[test]
fn a_paused_job_is_silent_but_not_done_and_stands_by() {
    let user = paused_after_success();
    set_clock(&user, "2027-01-12T02:30:01Z");
    let job = format!("{NIGHTLY} --rerun-failed");

    assert_eq!(call(&user, &format!("{job} -w 0.1 -- false"), 0), "");
    assert!(call(&user, &format!("{job} -w 0 --json -- false"), 0).contains(r#""done":false"#));
    let text = call(&user, "run -k report --once-per '30 2 * * *' --skip-done -n -- true", 1);
    assert!(text.contains("is paused"), "{text}");
    call(&user, "show report --succeeded-within 23h", 1);

    let mut standby = start_until(&user, &format!("{job} -v -- touch ran"), "paused for another");
    assert!(!user.file("ran").exists());
    call(&user, "resume report", 0);
    assert!(standby.wait().unwrap().success() && user.file("ran").exists());
}

#[test]
fn pause_waits_for_a_running_job_and_says_how_to_break_it() {
    let user = user_at_night();
    let run = start_run(&user, NIGHTLY);
    let stop = format!("break report --token {}", json(&user, "show report", 0)["token"]);

    for flag in ["-n", "-w 0.5"] {
        let text = call(&user, &format!("pause report --for 1h {flag}"), 1);
        assert!(text.contains("Nothing is paused") && text.matches(&stop).count() == 1, "{text}");
        assert!(text.find("waiting calls on every host").unwrap() < text.find(&stop).unwrap(), "{text}");
    }
    assert_eq!(json(&user, "pause report --for 1h -n", 1)["reason"], "held");

    let mut pause = start_until(&user, "pause report --for 1h -w 100 >/dev/null", &stop);
    call(&user, &stop, 0);
    assert!(pause.wait().unwrap().success());
    terminate(run);
    assert_eq!(json(&user, "show report", 0)["paused"], true);
}

#[test]
fn pause_rejects_other_keys_and_times() {
    let user = user_at_night();
    assert!(call(&user, "pause report --for 1h", 64).contains("not found"));

    call(&user, "run -k plain -- true", 0);
    for key in ["plain", "mistyped"] {
        assert_eq!(json(&user, &format!("pause {key} --for 1h"), 1)["reason"], "no_window");
    }

    call(&user, "run -k kept --once-per 1d --min-hold 1h -- true", 0);
    let text = call(&user, "pause kept --for 1h -n", 1);
    assert!(text.contains("minimum hold") && !text.contains("break"), "{text}");

    call(&user, &format!("{NIGHTLY} -- true"), 0);
    for (time, code) in [("", 64), ("--for 0", 64), ("--for 367d", 64), ("--for 366d", 0)] {
        call(&user, &format!("pause report {time}"), code);
    }
    assert!(call(&user, "pause report --for 367d", 64).contains("can last at most 366 days"));
    assert!(call(&user, "pause report --for 5M", 64).contains("no months or years"));
}

#[test]
fn a_pause_names_the_one_that_it_replaces() {
    let user = paused_after_success();
    let text = call(&user, "pause report --for 10m", 0);
    assert!(text.contains("replaces a pause until 2027-01-14T02:3"), "{text}");

    call(&user, "resume report", 0);
    assert!(!call(&user, "pause report --for 10m", 0).contains("replaces"));
}

#[test]
fn an_unconfirmed_pause_or_resume_says_to_repeat_it() {
    let server = Server::start(Redis::durable()).unwrap();
    let user = user_of(&server);
    call(&user, "job report @yearly -- true", 0);

    // No replica ever acknowledges these writes.
    for line in ["pause report --for 1h", "resume report"] {
        let text = call(&user, &format!("{line} --url '{}&replicas=1'", server.url()), 69);
        assert!(text.contains("Repeat the command once the store is healthy"), "{text}");
    }
}
