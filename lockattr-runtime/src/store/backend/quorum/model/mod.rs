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

use self::nodes::Variant;
use self::system::{NO_LEAK_PROPERTY, System, TOKEN_ORDER_PROPERTY};
use crate::rt::model_check::{assert_all_properties_hold, assert_violates, extra_depth_from_env};

fn assert_properties_hold(variant: Variant, attempts: u8) {
    assert_all_properties_hold(variant, System { variant, attempts: attempts + extra_depth_from_env() });
}

fn assert_property_fails(variant: Variant, property: &'static str) {
    assert_violates(variant, System { variant, attempts: 2 }, property);
}

#[test]
fn tokens_grow_in_the_order_of_grants() {
    assert_properties_hold(Variant::Sound, 2);
}

#[test]
fn without_the_write_back_a_later_grant_has_no_larger_token() {
    assert_property_fails(Variant::NoWriteBack, TOKEN_ORDER_PROPERTY);
}

#[test]
fn counting_a_write_back_to_a_node_held_by_another_breaks_token_order() {
    assert_property_fails(Variant::WriteBackToAnyone, TOKEN_ORDER_PROPERTY);
}

#[test]
fn a_write_back_to_a_minority_is_not_enough() {
    assert_property_fails(Variant::OneConfirmation, TOKEN_ORDER_PROPERTY);
}

#[test]
fn a_majority_of_only_the_responding_nodes_breaks_token_order() {
    assert_property_fails(Variant::MajorityOfResponses, TOKEN_ORDER_PROPERTY);
}

#[test]
fn not_releasing_a_late_grant_leaks_the_lease() {
    assert_property_fails(Variant::LateGrantsNotReleased, NO_LEAK_PROPERTY);
}

#[test]
fn a_node_that_forgets_its_counter_reuses_a_token() {
    assert_property_fails(Variant::NodeForgetsItsCounter, TOKEN_ORDER_PROPERTY);
}

#[test]
fn tokens_from_a_clock_keep_growing_after_a_node_loses_its_data() {
    assert_properties_hold(Variant::NodeForgetsButHasClock, 2);
}
