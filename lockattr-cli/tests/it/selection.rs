//! A missing URL or a mangled prefix would select other locks than those of the other callers, so it is refused.

use std::fs;

use crate::schedules::code_and_output;
use crate::support::{User, terminate};

#[test]
fn every_subcommand_that_uses_a_store_needs_a_url() {
    let user = User::with_url("");
    for line in [
        "run -k k -- true", "job k @daily --time-zone UTC -- true", "acquire -k k", "renew", "release",
        "pause k --for 1h", "resume k", "list", "show k", "watch", "break k --token 1", "reopen k", "doctor",
        "migrate",
    ] {
        let (code, text) = code_and_output(user.lockattr(line).env_remove("LOCKATTR_URL"));
        assert!(code == 64 && text.contains("no store is set; add --url"), "{line}: {text}");
        assert_eq!(user.call(line, 64), text, "an empty URL");
    }
    assert_eq!(fs::read_dir(user.file("")).unwrap().count(), 0);

    for line in ["completions bash", "man", "--help"] {
        assert_eq!(code_and_output(user.lockattr(line).env_remove("LOCKATTR_URL")).0, 0, "{line}");
    }
}

#[test]
fn a_prefix_variable_with_the_remains_of_an_env_file_is_refused() {
    let user = User::new();
    let call = |line: &str, prefix: &str| code_and_output(user.lockattr(line).env("LOCKATTR_PREFIX", prefix));
    for prefix in ["shop: # production", "''   # empty", "# none", "\"shop:\"", "'shop:'", "shop: ", " shop:"]
    {
        for line in ["run -k k -- true", "list"] {
            let (code, text) = call(line, prefix);
            assert!(code == 64 && text.contains("env file") && text.contains("--prefix"), "{prefix}: {text}");
        }
    }
    let fresh = User::with_url("sqlite:new.db");
    assert_eq!(code_and_output(fresh.lockattr("run -k k -- true").env("LOCKATTR_PREFIX", "''")).0, 64);
    assert!(!fresh.file("new.db").exists());
    for prefix in ["shop:", "ann's shop:", "team#1:"] {
        assert_eq!(call("run -k k -- true", prefix), (0, String::new()), "{prefix}");
    }
}

#[test]
fn the_prefix_option_is_literal_also_in_nested_runs_and_hints() {
    for prefix in ["shop: # production", "'shop:'"] {
        let user = User::new();
        // The option wins over the variable, which an env file may still set.
        let call = |line: &str| code_and_output(user.shell(line).env("LOCKATTR_PREFIX", prefix));
        let option = format!("--prefix \"{prefix}\"");

        let (code, text) = call(&format!("run {option} -k k -- lockattr run -k k -- true"));
        assert!(code == 64 && text.contains("already holds this lock"), "{text}");

        let holder = user.start_holder("-k k", "started; exec sleep 1000");
        assert_eq!(call(&format!("acquire {option} -n -k k")).0, 0);
        let (_, text) = call(&format!("show k {option}"));
        let hint = text.lines().find_map(|line| line.split_once("to break lockattr")).expect(&text).1;
        assert_eq!(call(hint).0, 0, "{hint}");
        assert!(call(&format!("show k {option}")).1.contains("k is free"));
        assert_eq!(user.state("k"), "held");
        terminate(holder);
    }
}
