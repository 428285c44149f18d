//! An operator who pauses and resumes a job at random, and what the job's callers may be told meanwhile.

use std::sync::Arc;
use std::time::Duration;

use lockattr::LockError;
use tokio::time::sleep;

use crate::rng::Rng;
use crate::simulation::history::{Situation, Violation};
use crate::simulation::oracle::{ExclusiveLease, LeaseEnd};
use crate::simulation::world::World;

/// Runs until it is aborted. Its requests bypass the network, since a late or repeated one is just another random one.
pub(in crate::simulation) async fn run_operator(world: Arc<World>, mut rng: Rng) {
    let ttl = world.scenario.longest_ttl();
    loop {
        sleep(rng.duration_up_to(ttl / 2)).await;
        let key = format!("key-{}", rng.below(world.scenario.keys));
        let time = if rng.percent(30) { Duration::ZERO } else { rng.duration_up_to(ttl) };
        world.oracle.pause(&key, time);
    }
}

/// A call may be told that its job is paused only after a pause, and that it is done only after a run in its window.
pub(in crate::simulation) fn check_skipped_call(world: &World, op: u64, key: &str, error: &LockError) {
    let World { history, oracle, clock, .. } = world;
    let leases = oracle.exclusive_leases(key);
    if error.is_paused() {
        history.record_situation(Situation::SkippedInPause);
        if leases.iter().all(|lease| lease.paused_until.is_none()) {
            history.record_violation(Violation::FalseBusy, || format!("{op}: {error}"));
        }
    }

    let first_window =
        history.with_call(op, |call| clock.window_at(call.started_at, call.spec.once_per?)).flatten();
    let has_done_the_work = |lease: &ExclusiveLease| {
        lease.window >= first_window
            && lease.end.is_some_and(|end| end != LeaseEnd::PausedAfterExpiry)
            && history.with_call(lease.op, |call| call.counts_as_run()) == Some(true)
    };
    // A clock that was set back returns to the window into which a failed run was backdated.
    let may_be_done = !error.is_paused() && (clock.was_set_back() || leases.iter().any(has_done_the_work));
    if error.is_done() && !may_be_done {
        history.record_violation(Violation::FalseDone, || format!("{op}: {error}"));
    }
}
