//! A model of a quorum's tokens. It tries every order of events within bounds, for clients of one key on three nodes.
//!
//! **Real code**: the votes (`votes.rs`) and the rules of a node (`rules::ops`). **Reimplemented** for the model: what
//! `grant.rs` does with a verdict, that is, what it requests next and what it releases.
//!
//! Requests arrive in any order, at any time or never. A client may stop waiting at any moment, with all or some of the
//! responses that it has; later grants are released. A lease may expire at any moment, independently on each node. A
//! client may stop forever. The nodes do not use clocks: their tokens are counters that start at one, unless the
//! [`Variant`] differs.
//!
//! The property is about clients that acquired the lock. For any two of them there is a node that both counted, and the
//! client that had the lock there first has the smaller token.
//!
//! **Not in the model**: whether two clients consider their leases valid at once, which depends on the nodes' clocks;
//! renewals, minimum holds, blocks of tokens, duplicate requests; more than three nodes. The unit, conformance and
//! torture tests cover those. `LOCKATTR_MODEL_DEPTH=1` allows one more attempt, which makes too many states to exhaust,
//! so `ci/full.sh` limits them with `LOCKATTR_MODEL_STATES`.

mod client;
mod nodes;
mod system;

use self::nodes::Rules;
use self::system::{LEFT_OVER, System, TOKENS};
use crate::rt::model_check::{assert_holds, assert_violates, extra_depth};

fn holds(variant: Rules, attempts: u8) {
    assert_holds(variant, System { rules: variant, attempts: attempts + extra_depth() });
}

fn breaks(variant: Rules, property: &'static str) {
    assert_violates(variant, System { rules: variant, attempts: 2 }, property);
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
