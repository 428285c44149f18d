//! Runs the example `transfer`.

use std::process::Output;

use crate::programs::{example, successful_output_lines};

/// Checks that the output of the `transfer` example shows no lost update.
fn assert_transfers_consistent(output: &Output) {
    let lines = successful_output_lines("transfer", output);
    assert_eq!(
        lines[..3],
        ["600 from 0 to 1: Moved", "600 from 0 to 1: NotEnough", "600 from 2 to 2: SameAccount"],
        "{lines:?}"
    );
    let moved =
        lines[3].strip_suffix(" of 120 at once moved money").and_then(|moved| moved.parse::<u32>().ok());
    // A quarter of the transfers go from an account to itself, and some find too little money.
    assert!(moved.is_some_and(|moved| (30..=90).contains(&moved)), "{lines:?}");
    assert_eq!(
        lines[4..],
        ["each account has what came in less what went out: true", "overdrawn: false", "sum: 4000"],
        "{lines:?}"
    );
}

#[test]
fn transfer_keeps_the_sum_on_sqlite() {
    assert_transfers_consistent(&example("transfer").output().expect("the example starts"));
}

#[test]
fn transfer_keeps_the_sum_on_postgres() {
    let url = crate::stores::postgres::server::shared_url();
    assert_transfers_consistent(&example("transfer").arg(url).output().expect("the example starts"));
}
