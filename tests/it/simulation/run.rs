//! One run from its seed to its report.

use std::sync::Arc;
use std::time::Duration;

use lockattr::store::Store as _;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::actor::act;
use super::chance::Chance;
use super::nemesis::{calm_down, strike};
use super::scene::Scene;
use super::weather::{Flaw, Weather};
use super::witness::{Fault, Report};

/// Runs the scenario that `seed` generates, as modified by `adjust`.
pub(super) fn run(seed: u64, is_traced: bool, adjust: impl FnOnce(&mut Weather)) -> Report {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async move {
        let mut rng = Chance::new(seed);
        let mut scenario = Weather::of(&mut rng);
        adjust(&mut scenario);
        let world = Scene::new(&scenario, &mut rng, is_traced);
        world.witness.note(|| format!("{scenario:?}"));
        play(&world, &mut rng).await;
        let mut report = world.witness.report();
        report.stale = world.stale_writes();
        report
    })
}

async fn play(world: &Arc<Scene>, rng: &mut Chance) {
    let scenario = &world.weather;
    let mut actors = Vec::new();
    for machine in 0..scenario.machines {
        for _ in 0..scenario.tasks {
            let sim_machine = world.host(machine, |host| host.machine.clone());
            let actor_task = act(Arc::clone(world), machine, rng.split());
            actors.push((machine, tokio::spawn(sim_machine.run(actor_task))));
        }
    }
    let nemesis = tokio::spawn(strike(Arc::clone(world), rng.split()));
    let fault_phase = scenario.longest_ttl() * 4;
    let mut ends: Vec<_> = actors.iter().map(|_| None).collect();
    let _ = timeout(fault_phase, async {
        for ((_, actor), end) in actors.iter_mut().zip(&mut ends) {
            *end = Some(actor.await);
        }
    })
    .await;
    nemesis.abort();
    calm_down(world);
    let rounds = u32::try_from(actors.len() * scenario.rounds).unwrap_or(u32::MAX);
    let end = Instant::now() + (scenario.longest_ttl() * 4 + Duration::from_secs(20)) * rounds;
    for ((machine, actor), ended) in actors.into_iter().zip(ends) {
        if ended.is_none() && world.host(machine, |host| host.crashed) {
            continue;
        }
        let ended = match ended {
            Some(ended) => Ok(ended),
            None => timeout_at(end, actor).await,
        };
        match ended {
            Ok(Ok(())) => {}
            Ok(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            Err(_) => world.witness.fault(Fault::Stuck, || format!("a task of machine {machine}")),
        }
    }
    aftermath(world).await;
}

/// Checks that no lease remains after the run, and that no more requests are sent.
async fn aftermath(world: &Scene) {
    let scenario = &world.weather;
    let mut wait = scenario.delay * 8 + Duration::from_millis(100);
    if !scenario.is_calm() {
        // A request that was in flight when the network healed may have to time out first.
        wait += Duration::from_secs(12);
    }
    if !scenario.keep {
        wait += scenario.longest_ttl();
    }
    if scenario.jumps {
        // A process whose clock jumped may consider a lease expired while the store still has it.
        wait += scenario.longest_ttl();
    }
    if scenario.is_belated() {
        wait += scenario.belated;
        let shortest = scenario.ttls.iter().copied().min().unwrap_or_default();
        if scenario.repeated > 0 || scenario.belated >= shortest {
            // No client expects such a request any more, so a lease that it acquires lasts until it expires.
            wait += scenario.longest_ttl();
        }
    }
    sleep(wait).await;
    for (key, op) in world.ledger.held() {
        let machine = world.witness.op(op, |op| op.machine).unwrap_or_default();
        if !world.host(machine, |host| host.crashed) {
            world.witness.fault(Fault::Orphan, || format!("{key} of {op} is held after {wait:?}"));
        }
    }
    sleep(scenario.longest_ttl() * 4).await;
    let calls = world.ledger.calls();
    sleep(Duration::from_secs(3_000)).await;
    if world.ledger.calls() != calls {
        world.witness.fault(Fault::Leak, || format!("{} more requests", world.ledger.calls() - calls));
    }
    for host in world.hosts().iter().filter(|host| !host.crashed) {
        for held in host.locker.held() {
            world.witness.fault(Fault::Leak, || format!("{held:?} is still on the list"));
        }
    }
    let records = world.ledger.store().list("", None, 100).await.expect("the memory store answers");
    if scenario.flaw != Some(Flaw::ForgetsOwner) && !records.is_empty() {
        world.witness.fault(Fault::Orphan, || format!("{records:?}"));
    }
}
