//! `acquire`, `renew` and `release` as separate processes.

use std::io::Write as _;

use serde_json::Value;

use crate::support::{User, eventually, exit_code, output_text};

fn run_with_ticket(user: &User, ticket: &str, words: &str) -> (i32, String) {
    let output = user.lockattr(words).env("LOCKATTR_TICKET", ticket).output().unwrap();
    (exit_code(output.status), output_text(&output).trim().to_owned())
}

/// The tests of `doctor` call this for every store, so that each server is started only once.
pub(crate) fn assert_ticket_works_across_processes(user: &User) {
    let (status, ticket) = run_with_ticket(user, "", "acquire -k deploy --expires 10m");
    assert_eq!(status, 0, "{ticket}");
    assert_eq!(run_with_ticket(user, "", "acquire -k deploy -n").0, 1);
    assert_eq!(run_with_ticket(user, &ticket, "renew"), (0, user.show("deploy")["token"].to_string()));
    assert_eq!(run_with_ticket(user, &ticket, "release"), (0, String::new()));
    assert_eq!(run_with_ticket(user, "", "acquire -k deploy -n").0, 0);
    assert_eq!(run_with_ticket(user, &ticket, "release").0, 75);
    assert_eq!(user.state("deploy"), "held");
}

#[test]
fn acquire_waits_for_an_abandoned_ticket() {
    let user = User::new();
    let json = |ticket, words| {
        let output = user.lockattr(words).env("LOCKATTR_TICKET", ticket).output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap()
    };
    let first = json("", "acquire -k k --expires 2 --json");
    let second = json("", "acquire -k k --wait 40 --json");
    assert!(second["token"].as_u64().unwrap() > first["token"].as_u64().unwrap());
    assert_eq!(run_with_ticket(&user, first["ticket"].as_str().unwrap(), "renew").0, 75);
    let ticket = second["ticket"].as_str().unwrap();
    assert!(json(ticket, "renew --json")["expires_in_ms"].as_f64().unwrap() > 30_000.0);
    assert_eq!(json(ticket, "release --json")["key"], "k");
}

#[test]
fn errors_do_not_quote_the_ticket() {
    let user = User::new();
    let (_, ticket) = run_with_ticket(&user, "", "acquire -k k");
    for (variable, words, expected, message) in [
        ("", "acquire -k k -n -E 0", 64, "conflict-exit-code"),
        ("", "acquire -k k -n -E 9", 9, "is held"),
        ("", "renew", 64, "is not set"),
        ("", &*format!("release {ticket}"), 64, "pass the ticket in"),
        (&ticket[..50], "release", 64, "truncated"),
        (&*ticket, "release --prefix other:", 64, "another key prefix"),
        (&*ticket, "renew --help", 0, "LOCKATTR_TICKET"),
    ] {
        let (status, output) = run_with_ticket(&user, variable, words);
        assert!(
            status == expected && output.contains(message) && !output.contains(&ticket[10..30]),
            "{output}"
        );
    }
    assert_eq!(user.state("k"), "held");
}

#[test]
fn renew_in_another_store_names_that_store() {
    let (_, ticket) = run_with_ticket(&User::with_url("sqlite:locks.db"), "", "acquire -k k");
    let (status, output) = run_with_ticket(&User::new(), &ticket, "renew");
    assert!(status == 75 && output.contains("/store.db"), "{output}");
}

#[test]
fn a_ticket_that_cannot_be_printed_is_released() {
    let user = User::new();
    let (_, closed) = std::io::pipe().unwrap();
    // A child that another test is spawning may briefly share the read end.
    eventually("the pipe is closed", || (&closed).write(b"\n").is_err());
    let output = user.lockattr("acquire -k k").stdout(closed).output().unwrap();
    assert_eq!((exit_code(output.status), &*user.state("k")), (70, "free"), "{}", output_text(&output));
}

#[cfg(feature = "redis")]
#[test]
fn renew_and_release_outlast_an_outage() {
    use crate::servers::{Server, redis::Redis};

    let mut server = Server::start(Redis::durable()).unwrap();
    let user = User::with_url(&server.url());
    let (_, ticket) = run_with_ticket(&user, "", "acquire -k deploy --expires 15m");
    for command in ["renew", "release"] {
        server.kill().unwrap();
        let (status, output) = run_with_ticket(&user, &ticket, &format!("{command} --timeout 200ms"));
        assert!(status == 69 && output.contains("deploy is still held"), "{output}");
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| run_with_ticket(&user, &ticket, command));
            std::thread::sleep(std::time::Duration::from_secs(1));
            server.restart().unwrap();
            let (status, output) = waiting.join().unwrap();
            assert_eq!(status, 0, "{output}");
        });
    }
    assert_eq!(user.state("deploy"), "free");
}
