//! A bounded model check of the core: two clients of one key, in every order of events.
//!
//! **Real code:** the state machines [`Retry`](super::state::retry::Retry),
//! [`Outstanding`](crate::held::validity::Outstanding) and [`Validity`](crate::held::validity::Validity), and the
//! store's rules in `rules::ops`, including its queue. **Reimplemented:** the code between them, which drops a renewal
//! before sending the release (`engine::release`) and keeps one renewal in flight at a time (`engine::renewal`).
//!
//! Anything that waits for a timer or a response may continue at any moment. A delay between attempts may end at once
//! (a wakeup) or never. A request may fail at once or never time out. A renewal is sent when it is due or much later.
//! Messages arrive in any order, at any time, twice or never, and a background release arrives at any time. The
//! register applies a write if its token is not below the last one's. The body checks its lock, and its write arrives
//! at any later time.
//!
//! **Not modelled:** clock drift and jumps; anything shorter than a one-second tick, such as the margins of `time.rs`;
//! jitter; lock delay, minimum hold, `max_hold`, `once_per` and token blocks; releases without a response; multiple
//! keys and local wait queues; more than two clients; threads. The simulation and the torture tests cover those. Quorum
//! tokens have their own model, in `store/quorum`.
//!
//! **Bounds:** see [`CASES`]. `LOCKATTR_MODEL_DEPTH=n` allows `n` more ticks and `n` more requests. Each increment
//! multiplies the number of states by 10 to 25.

mod client;
mod moves;
mod network;
mod server;
mod system;
mod variants;

use stateright::{Checker, Model};

use crate::rt::model_check::{assert_all_properties_hold, assert_violates, extra_depth_from_env};
use system::{
    Bounds, GRANTS_DO_NOT_OVERLAP, MUTUAL_EXCLUSION, NO_LEAKED_LEASE, NO_STALE_WRITES, System,
    TOKENS_INCREASE,
};
use variants::Rules;

/// One acquisition each, with a message that arrives twice.
const WITH_DUPLICATES: Bounds = Bounds {
    ttl: 2,
    wait: 1,
    ticks: 3,
    owners: 2,
    requests: 3,
    duplicates: 1,
    short_renewals: false,
    queue: false,
};
/// Three acquisitions.
const THREE_ACQUISITIONS: Bounds = Bounds { owners: 3, duplicates: 0, ..WITH_DUPLICATES };
/// Renewals that request less time than the lease has left.
const SHORT_RENEWALS: Bounds =
    Bounds { ttl: 3, ticks: 4, duplicates: 0, short_renewals: true, ..WITH_DUPLICATES };

/// A store with a queue.
const WITH_QUEUE: Bounds = Bounds { ttl: 3, ticks: 4, duplicates: 0, queue: true, ..WITH_DUPLICATES };

const CASES: [(&str, Bounds); 4] = [
    ("doubled", WITH_DUPLICATES),
    ("three", THREE_ACQUISITIONS),
    ("short", SHORT_RENEWALS),
    ("queued", WITH_QUEUE),
];

fn assert_case_is_safe(case: &str) {
    let (_, bounds) = CASES.into_iter().find(|(name, _)| *name == case).unwrap();
    let deeper = extra_depth_from_env();
    let bounds = Bounds { ticks: bounds.ticks + deeper, requests: bounds.requests + deeper, ..bounds };
    assert_all_properties_hold(case, System { rules: Rules::Sound, bounds });
}

fn assert_bug_is_found(rules: Rules, bounds: Bounds, property: &'static str) {
    assert_violates(rules, System { rules, bounds }, property);
}

#[test]
fn properties_hold_with_delayed_lost_and_duplicated_messages() {
    assert_case_is_safe("doubled");
}

#[test]
fn properties_hold_over_three_acquisitions() {
    assert_case_is_safe("three");
}

#[test]
fn properties_hold_with_short_renewals() {
    assert_case_is_safe("short");
}

#[test]
fn properties_hold_with_queue_grants() {
    assert_case_is_safe("queued");
}

#[test]
fn counting_a_queue_grant_from_receipt_breaks_mutual_exclusion() {
    assert_bug_is_found(Rules::ValidityFromReceipt, WITH_QUEUE, MUTUAL_EXCLUSION);
}

#[test]
fn counting_validity_from_receipt_breaks_mutual_exclusion() {
    assert_bug_is_found(Rules::ValidityFromReceipt, WITH_DUPLICATES, MUTUAL_EXCLUSION);
}

#[test]
fn a_renewal_that_shortens_the_lease_breaks_mutual_exclusion() {
    assert_bug_is_found(Rules::RenewalShortens, SHORT_RENEWALS, MUTUAL_EXCLUSION);
}

#[test]
fn a_release_without_an_owner_check_breaks_mutual_exclusion() {
    assert_bug_is_found(Rules::ReleaseByAnyone, THREE_ACQUISITIONS, MUTUAL_EXCLUSION);
}

#[test]
fn forgetting_earlier_attempts_after_a_held_response_leaks_a_lease() {
    assert_bug_is_found(Rules::HeldSettlesAllAttempts, THREE_ACQUISITIONS, NO_LEAKED_LEASE);
}

#[test]
fn forgetting_earlier_attempts_after_a_grant_leaks_a_lease() {
    assert_bug_is_found(Rules::GrantSettlesAllAttempts, THREE_ACQUISITIONS, NO_LEAKED_LEASE);
}

#[test]
fn a_register_that_does_not_check_applies_a_stale_write_after_a_pause() {
    assert_bug_is_found(
        Rules::RegisterWithoutCheck,
        Bounds { requests: 2, duplicates: 0, ..WITH_DUPLICATES },
        NO_STALE_WRITES,
    );
}

#[test]
fn a_store_that_loses_its_data_breaks_mutual_exclusion() {
    assert_bug_is_found(Rules::StoreForgets, THREE_ACQUISITIONS, MUTUAL_EXCLUSION);
    assert_bug_is_found(Rules::StoreForgets, THREE_ACQUISITIONS, GRANTS_DO_NOT_OVERLAP);
}

#[test]
fn fencing_still_rejects_stale_writes_after_the_store_loses_its_data() {
    let bounds = Bounds { requests: 2, duplicates: 0, ..WITH_DUPLICATES };
    let checker = System { rules: Rules::StoreForgets, bounds }.checker().spawn_dfs().join();
    let found = checker.discoveries();
    assert!(found.contains_key(MUTUAL_EXCLUSION), "it did not forget");
    assert!(!found.contains_key(TOKENS_INCREASE) && !found.contains_key(NO_STALE_WRITES), "{found:#?}");
}

#[test]
fn a_store_that_forgets_its_counter_applies_a_stale_write() {
    assert_bug_is_found(
        Rules::StoreForgetsItsCounter,
        Bounds { requests: 2, duplicates: 0, ..WITH_DUPLICATES },
        NO_STALE_WRITES,
    );
    assert_bug_is_found(
        Rules::StoreForgetsItsCounter,
        Bounds { requests: 2, duplicates: 0, ..WITH_DUPLICATES },
        TOKENS_INCREASE,
    );
}
