//! One run from its seed to its report.

use std::sync::Arc;
use std::time::Duration;

use lockattr::store::custom::{ListRequest, Store as _};
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::actor::run_actor;
use super::history::{Report, Violation};
use super::jobs::{check_job, run_operator};
use super::nemesis::{heal_all, run_nemesis};
use super::scenario::{InjectedBug, Scenario};
use super::world::World;
use crate::rng::Rng;

/// After a request with an unknown outcome, the locker checks this many times whether it was granted late.
const LATE_GRANT_CHECKS: u32 = 10;
/// The time from the first release to the first of those checks. The last one is at the lease's expiry.
const FIRST_LATE_GRANT_CHECK: Duration = Duration::from_millis(100);

/// Runs the scenario that `seed` generates, as modified by `adjust`.
pub(super) fn run(seed: u64, is_traced: bool, adjust: impl FnOnce(&mut Scenario)) -> Report {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async move {
        let mut rng = Rng::new(seed);
        let mut scenario = Scenario::random(&mut rng);
        adjust(&mut scenario);
        let world = World::new(&scenario, &mut rng, is_traced);
        world.history.trace(|| format!("{scenario:?}"));
        run_workload(&world, &mut rng).await;
        let mut report = world.history.report();
        report.stale_writes = world.stale_writes();
        report
    })
}

async fn run_workload(world: &Arc<World>, rng: &mut Rng) {
    let scenario = &world.scenario;
    let mut actors = Vec::new();
    for machine in 0..scenario.machines {
        for _ in 0..scenario.tasks {
            let sim_machine = world.with_host(machine, |host| host.machine.clone());
            let actor_task = run_actor(Arc::clone(world), machine, rng.split());
            actors.push((machine, tokio::spawn(sim_machine.run(actor_task))));
        }
    }

    let nemesis = tokio::spawn(run_nemesis(Arc::clone(world), rng.split()));
    let operator = scenario.job_pauses.then(|| tokio::spawn(run_operator(Arc::clone(world), rng.split())));
    let fault_phase = scenario.longest_ttl() * 4;
    let mut ends: Vec<_> = actors.iter().map(|_| None).collect();
    let _ = timeout(fault_phase, async {
        for ((_, actor), end) in actors.iter_mut().zip(&mut ends) {
            *end = Some(actor.await);
        }
    })
    .await;

    nemesis.abort();
    if let Some(operator) = operator {
        assert!(!operator.is_finished(), "the operator panicked");
        operator.abort();
    }
    heal_all(world);
    let healed_at = world.clock.oracle_time();

    let rounds = u32::try_from(actors.len() * scenario.rounds).unwrap_or(u32::MAX);
    let end = Instant::now() + (scenario.longest_ttl() * 4 + Duration::from_secs(20)) * rounds;
    for ((machine, actor), ended) in actors.into_iter().zip(ends) {
        if ended.is_none() && world.with_host(machine, |host| host.crashed) {
            continue;
        }
        let ended = match ended {
            Some(ended) => Ok(ended),
            None => timeout_at(end, actor).await,
        };
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {
                world.history.record_violation(Violation::Stuck, || format!("a task of machine {machine}"));
            }
        }
    }

    check_no_orphans(world).await;
    if let Some(job) = scenario.job {
        check_job(world, job, healed_at, rng).await;
    }
    check_no_leaks(world).await;
}

/// Checks that no lease remains after the run.
async fn check_no_orphans(world: &World) {
    let scenario = &world.scenario;
    let mut wait = scenario.max_delay * 8 + Duration::from_millis(100);
    if !scenario.is_fault_free() {
        // A request that was in flight when the network healed may have to time out first.
        wait += Duration::from_secs(12);
    }
    if !scenario.supports_min_hold {
        wait += scenario.longest_ttl();
    }
    if scenario.has_on_cancel {
        // A dropped call's body may still have to finish, or its lease to expire.
        wait += scenario.longest_ttl() * 2;
    }
    if scenario.settles {
        wait += scenario.longest_ttl() / 3;
    }
    if scenario.clock_jumps {
        // A process whose clock jumped may consider a lease expired while the store still has it.
        wait += scenario.longest_ttl();
    }
    if scenario.cancelled_percent > 0 && !scenario.finishes_cancelled_requests {
        // A cancelled call's release may overtake its request, whose lease then lasts until the first check.
        wait += FIRST_LATE_GRANT_CHECK;
    }
    if scenario.has_late_requests() {
        wait += scenario.max_lateness;
        if scenario.duplicated_percent > 0 || scenario.max_lateness >= scenario.shortest_ttl() {
            // No client expects such a request any more, so a lease that it acquires lasts until it expires.
            wait += scenario.longest_ttl();
        } else {
            // The times of the checks grow by this factor, so a request that just misses one waits for the next.
            let span = scenario.longest_ttl().div_duration_f64(FIRST_LATE_GRANT_CHECK);
            let growth = span.powf(1.0 / f64::from(LATE_GRANT_CHECKS - 1));
            wait += scenario.max_lateness.mul_f64(growth - 1.0);
        }
    }

    sleep(wait).await;
    for (key, op) in world.oracle.held() {
        let machine = world.history.with_call(op, |op| op.machine).unwrap_or_default();
        if !world.with_host(machine, |host| host.crashed) {
            world.history.record_violation(Violation::OrphanedLease, || {
                format!("{key} of {op} is held after {wait:?}")
            });
        }
    }
}

/// Checks that no more requests are sent, and that neither the lockers nor the store list a lock.
async fn check_no_leaks(world: &World) {
    let scenario = &world.scenario;
    sleep(scenario.longest_ttl() * 4).await;
    let calls = world.oracle.request_count();
    sleep(Duration::from_secs(3_000)).await;
    if world.oracle.request_count() != calls {
        world.history.record_violation(Violation::Leak, || {
            format!("{} more requests", world.oracle.request_count() - calls)
        });
    }
    for host in world.hosts().iter().filter(|host| !host.crashed) {
        for held in host.locker.held() {
            world.history.record_violation(Violation::Leak, || format!("{held:?} is still on the list"));
        }
    }
    let records =
        world.oracle.store().list(ListRequest::new("", None, 100)).await.expect("the memory store answers");
    if scenario.bug != Some(InjectedBug::AcquireIgnoresOwner) && !records.is_empty() {
        world.history.record_violation(Violation::OrphanedLease, || format!("{records:?}"));
    }
}
