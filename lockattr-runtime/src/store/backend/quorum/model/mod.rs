//! A model of a quorum's tokens. It tries every order of events within bounds, for clients of one key on three nodes.
//!
//! **Real code** are the votes (`votes.rs`) and the rules of a node (`rules::ops`). **Written again** for the
//! model is what `grant.rs` does with a verdict: what it asks next, and what it gives back.
//!
//! Requests arrive in any order, at any time or never. A client may stop waiting at any moment, with all the answers
//! that it has or any part of them; later answers are given back. A lease may expire at any moment, and at a
//! different one on each node. A client may stop for ever. The nodes get nothing from clocks: their tokens are
//! counters that begin with one, unless [`Rules`] says otherwise.
//!
//! The property to hold is about clients that were told that they have the lock. For any two of them there is a node
//! that both counted, and the client that had the lock there first has the smaller token.
//!
//! **Not in the model**: whether two clients believe at once that they hold the lock, which depends on the nodes'
//! clocks; renewals, minimum holds, blocks of tokens, requests that arrive twice; more than three nodes. The unit
//! tests, the suite and the torture cover those. `LOCKATTR_MODEL_DEPTH=1` lets the clients ask once more, which
//! makes too many states to exhaust, so `ci/full.sh` limits them with `LOCKATTR_MODEL_STATES`.

mod client;
mod nodes;
mod system;

use self::nodes::Rules;
use self::system::{LEFT_OVER, System, TOKENS};
use crate::rt::model_check::{assert_holds, assert_violates, extra_depth};

fn holds(rules: Rules, attempts: u8) {
    assert_holds(rules, System { rules, attempts: attempts + extra_depth() });
}

fn breaks(rules: Rules, property: &'static str) {
    assert_violates(rules, System { rules, attempts: 2 }, property);
}

#[test]
fn tokens_grow_in_the_order_of_grants() {
    holds(Rules::Sound, 2);
}

#[test]
fn without_the_write_back_a_later_grant_has_no_larger_token() {
    breaks(Rules::NoWriteBack, TOKENS);
}

#[test]
fn a_write_back_to_a_node_that_another_has_by_then_does_not_count() {
    breaks(Rules::WriteBackToAnyone, TOKENS);
}

#[test]
fn a_write_back_to_a_minority_is_not_enough() {
    breaks(Rules::OneConfirmation, TOKENS);
}

#[test]
fn a_majority_of_those_that_answered_is_none() {
    breaks(Rules::MajorityOfAnswers, TOKENS);
}

#[test]
fn what_is_not_given_back_after_a_late_answer_stays() {
    breaks(Rules::LateAnswersForgotten, LEFT_OVER);
}

#[test]
fn a_node_that_forgets_its_counter_gives_a_token_again() {
    breaks(Rules::NodeForgetsItsCounter, TOKENS);
}

#[test]
fn a_node_that_forgets_but_has_a_clock_gives_larger_ones() {
    holds(Rules::NodeForgets, 2);
}
