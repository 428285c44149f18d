//! `--once-per` and `reopen`.

use serde_json::{Value, json};

use crate::servers::Server;
use crate::servers::redis::Redis;
use crate::support::{User, code, stop, text};

fn ended(user: &User, words: &str) -> (i32, String) {
    let output = user.lockattr(words).output().unwrap();
    (code(output.status), text(&output))
}

#[test]
fn a_reopened_window_allows_one_more_run() {
    let user = User::new();
    let job = || ended(&user, "run --prefix app: -n -k k --once-per 366d -- true").0;
    let reopen = || {
        let (code, text) = ended(&user, "reopen --prefix app: k --json");
        (code, serde_json::from_str::<Value>(&text).unwrap())
    };
    assert_eq!(reopen(), (1, json!({ "reopened": false, "reason": "not_used" })));
    let holder = user.hold("--prefix app: -k k --once-per 366d", "started; exec sleep 1000");
    assert_eq!(reopen(), (1, json!({ "reopened": false, "reason": "taken" })));
    stop(holder);
    assert_eq!(job(), 1);
    assert_eq!(reopen(), (0, json!({ "reopened": true, "reason": null })));
    assert_eq!([job(), job()], [0, 1]);
}

#[test]
fn show_reports_a_used_window_until_it_is_reopened() {
    let server = Server::start(Redis::default()).unwrap();
    for user in [User::new(), User::of(&server.url())] {
        assert_eq!(ended(&user, "run -k plain -- true").0, 0);
        assert!(ended(&user, "show plain").1.starts_with("plain is free."));

        assert_eq!(ended(&user, "run -k k --once-per 366d -- true").0, 0);
        let (_, shown) = ended(&user, "show k");
        assert!(shown.contains("window, which ends in") && shown.contains("`lockattr reopen k`"), "{shown}");
        assert_eq!(user.state("k"), "free");

        assert_eq!(ended(&user, "reopen k").0, 0);
        assert!(ended(&user, "show k").1.starts_with("k is free."));
    }
}

#[test]
fn a_store_that_cannot_reopen_windows_says_so() {
    let user = User::of("quorum:sqlite:x.db sqlite:y.db sqlite:z.db");
    assert_eq!(ended(&user, "run -k k -- true").0, 0);
    let (code, text) = ended(&user, "reopen k");
    assert!(code == 64 && text.contains("cannot be reopened: the quorum store"), "{text}");
}
