//! Runs every example to its end, and checks its output.

use crate::programs::{example, successful_output_lines};

/// Runs an example and returns its lines.
fn run_example(name: &str) -> Vec<String> {
    let output = example(name).output().expect("the example starts");
    successful_output_lines(name, &output)
}

#[test]
fn every_example_is_run_here() {
    let examples = concat!(env!("CARGO_MANIFEST_DIR"), "/examples");
    let mut found: Vec<_> = std::fs::read_dir(examples)
        .expect("the examples")
        .map(|entry| entry.expect("an entry").path())
        // A directory is a separate package, with its own tests.
        .filter(|path| path.is_file())
        .map(|path| path.file_stem().expect("a name").to_owned())
        .collect();
    found.sort();
    assert_eq!(
        found,
        [
            "axum", "editing", "fencing", "fencing_sql", "guard", "index", "leader", "leader_flag",
            "nightly_job", "shards", "shop", "tenant_syncs", "transfer"
        ]
    );
}

#[test]
fn the_guard_example_prints_the_expected_output() {
    assert_eq!(
        run_example("guard"),
        [
            "held: invoice:7", "free for others: false", "the token grew: true",
            "held: account:1 and account:2", "the body gave 42", "listed: report",
            "still held at the end: 0",
        ]
    );
}

/// Only the shards of the worker that joins or leaves move.
#[test]
fn the_shards_example_balances_its_workers() {
    assert_eq!(
        run_example("shards"),
        [
            r#"["a", "b", "c"] hold [27, 21, 16]; 0 moved"#,
            r#"["a", "b", "c", "d"] hold [22, 14, 7, 21]; 21 moved"#,
            r#"["a", "c", "d"] hold [25, 13, 26]; 14 moved"#
        ]
    );
}

#[test]
fn fencing_rejects_the_stale_write() {
    let lines = run_example("fencing");
    assert_eq!(
        lines[..2],
        ["the next writer: written", "the stalled writer: refused, its token is stale"],
        "{lines:?}"
    );
    assert!(lines[2].contains("was lost after"), "{lines:?}");
}

#[test]
fn fencing_sql_rejects_the_stale_statement() {
    assert_eq!(
        run_example("fencing_sql"),
        [
            "100 cents under the lock: true", "50 cents under the lock: true",
            "the first writer comes back: false", "balance: 150",
        ]
    );
}

#[test]
fn axum_responds_with_the_status_and_hides_the_holder() {
    assert_eq!(
        run_example("axum"),
        [
            "the lock of account:8 was taken away: Released",
            "HTTP/1.1 200 OK: withdrawn from 7",
            "HTTP/1.1 409 Conflict: another request is at work on this account; try again",
            "HTTP/1.1 500 Internal Server Error: the work was stopped; look at the account before you try again",
            "HTTP/1.1 503 Service Unavailable: this is not possible at the moment; try again later",
        ]
    );
}

#[test]
fn the_editing_example_holds_its_lock_across_requests_and_names_the_holder() {
    assert_eq!(
        run_example("editing"),
        [
            "ann/begin: 200 editing",
            "bob/begin: 409 ann is editing this article",
            "ann/heartbeat: 200 still editing",
            "ann/save: 200 saved",
            "bob/begin: 200 editing",
            "bob/save: 410 your edit has ended; reload the article"
        ]
    );
}

#[test]
fn quickstart_loses_nothing_under_the_lock() {
    let lines = run_example("quickstart");
    let lost = |mode: &str| -> usize {
        let line = lines.iter().find(|line| line.starts_with(mode) && line.contains("lost of"));
        let line = line.unwrap_or_else(|| panic!("no result in {lines:?}"));
        assert!(line.contains("lost of 400 withdrawals"), "{line}");
        line[mode.len()..].split_whitespace().next().and_then(|lost| lost.parse().ok()).expect("a number")
    };
    assert_eq!(lost("locked:"), 0);
    assert!(lost("unlocked:") > 0, "without the lock there was nothing to lose: {lines:?}");
    assert!(lines.iter().any(|line| line.starts_with("locked: waited")), "{lines:?}");
}
