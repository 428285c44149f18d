//! A bounded model check of the core: two clients of one key, in every order of events.
//!
//! **Real code:** the state machines [`Retry`](super::state::retry::Retry),
//! [`Outstanding`](crate::held::validity::Outstanding) and [`Validity`](crate::held::validity::Validity), and the
//! store's rules in `rules::ops`, including its queue. **Reimplemented:** the code between them, which drops a renewal
//! before sending the release (`claim::release`) and keeps one renewal in flight at a time (`engine::renewal`).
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

use crate::rt::model_check::{assert_holds, assert_violates, extra_depth};
use system::{Bounds, GRANTS, LEFT_OVER, ONE_BELIEVER, System, TOKENS, WRITES};
use variants::Rules;

/// One acquisition each, with a message that arrives twice.
const DOUBLED: Bounds = Bounds {
    ttl: 2,
    wait: 1,
    ticks: 3,
    owners: 2,
    requests: 3,
    doubles: 1,
    short_renewals: false,
    queue: false,
};
/// Three acquisitions.
const THREE: Bounds = Bounds { owners: 3, doubles: 0, ..DOUBLED };
/// Renewals that request less time than the lease has left.
const SHORT: Bounds = Bounds { ttl: 3, ticks: 4, doubles: 0, short_renewals: true, ..DOUBLED };

/// A store with a queue.
const QUEUED: Bounds = Bounds { ttl: 3, ticks: 4, doubles: 0, queue: true, ..DOUBLED };

const CASES: [(&str, Bounds); 4] =
    [("doubled", DOUBLED), ("three", THREE), ("short", SHORT), ("queued", QUEUED)];

fn holds(case: &str) {
    let (_, bounds) = CASES.into_iter().find(|(name, _)| *name == case).unwrap();
    let deeper = extra_depth();
    let bounds = Bounds { ticks: bounds.ticks + deeper, requests: bounds.requests + deeper, ..bounds };
    assert_holds(case, System { rules: Rules::Sound, bounds });
}

fn breaks(rules: Rules, bounds: Bounds, property: &'static str) {
    assert_violates(rules, System { rules, bounds }, property);
}

#[test]
fn all_holds_while_messages_are_late_lost_and_doubled() {
    holds("doubled");
}

#[test]
fn all_holds_over_three_acquisitions() {
    holds("three");
}

#[test]
fn all_holds_when_renewals_ask_for_less() {
    holds("short");
}

#[test]
fn all_holds_when_a_queue_hands_the_key_on() {
    holds("queued");
}

#[test]
fn a_turn_that_counts_from_receipt_makes_two_believers() {
    breaks(Rules::ValidityFromReceipt, QUEUED, ONE_BELIEVER);
}

#[test]
fn validity_from_receipt_makes_two_believers() {
    breaks(Rules::ValidityFromReceipt, DOUBLED, ONE_BELIEVER);
}

#[test]
fn a_renewal_that_shortens_makes_two_believers() {
    breaks(Rules::RenewalShortens, SHORT, ONE_BELIEVER);
}

#[test]
fn a_release_by_anyone_makes_two_believers() {
    breaks(Rules::ReleaseByAnyone, THREE, ONE_BELIEVER);
}

#[test]
fn one_answer_for_all_attempts_leaves_something_behind() {
    breaks(Rules::OneAnswerEndsAllDoubt, THREE, LEFT_OVER);
}

#[test]
fn a_grant_that_ends_all_doubt_leaves_something_behind() {
    breaks(Rules::OneGrantEndsAllDoubt, THREE, LEFT_OVER);
}

#[test]
fn a_register_that_does_not_check_applies_a_stale_write_after_a_pause() {
    breaks(Rules::RegisterWithoutCheck, Bounds { requests: 2, doubles: 0, ..DOUBLED }, WRITES);
}

#[test]
fn a_store_that_forgets_makes_two_believers() {
    breaks(Rules::StoreForgets, THREE, ONE_BELIEVER);
    breaks(Rules::StoreForgets, THREE, GRANTS);
}

#[test]
fn a_store_that_forgets_still_lets_no_stale_write_through() {
    let bounds = Bounds { requests: 2, doubles: 0, ..DOUBLED };
    let checker = System { rules: Rules::StoreForgets, bounds }.checker().spawn_dfs().join();
    let found = checker.discoveries();
    assert!(found.contains_key(ONE_BELIEVER), "it did not forget");
    assert!(!found.contains_key(TOKENS) && !found.contains_key(WRITES), "{found:#?}");
}

#[test]
fn a_store_that_forgets_its_counter_applies_a_stale_write() {
    breaks(Rules::StoreForgetsItsCounter, Bounds { requests: 2, doubles: 0, ..DOUBLED }, WRITES);
    breaks(Rules::StoreForgetsItsCounter, Bounds { requests: 2, doubles: 0, ..DOUBLED }, TOKENS);
}
