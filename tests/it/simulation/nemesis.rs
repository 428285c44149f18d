//! Injects faults while the program runs, and heals them afterwards.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::chance::Chance;
use super::scene::{Scene, drift};
use super::weather::Flaw;

#[derive(Clone, Copy)]
enum Blow {
    Cut,
    Pause,
    Jump,
    Crash,
    Force,
    ShutDown,
    StepBack,
    Drift,
    Flaw(Flaw),
}

/// Injects random faults until it is aborted.
pub(super) async fn strike(world: Arc<Scene>, mut rng: Chance) {
    let scenario = world.weather.clone();
    let choice = [
        (scenario.cuts, Blow::Cut),
        (scenario.pauses, Blow::Pause),
        (scenario.jumps, Blow::Jump),
        (scenario.crashes, Blow::Crash),
        (scenario.forced, Blow::Force),
        (scenario.shutdowns, Blow::ShutDown),
        (scenario.back_steps, Blow::StepBack),
        (scenario.drift > 0, Blow::Drift),
    ];
    let mut faults: Vec<_> =
        choice.into_iter().filter_map(|(enabled, fault)| enabled.then_some(fault)).collect();
    if let Some(flaw @ (Flaw::Forgets | Flaw::ClockJumpsForth)) = scenario.flaw {
        faults.push(Blow::Flaw(flaw));
    }
    if faults.is_empty() {
        return;
    }
    loop {
        sleep(Duration::from_millis(20) + rng.up_to(scenario.longest_ttl() / 2)).await;
        let (fault, machine) = (rng.pick(&faults), rng.below(scenario.machines));
        let time = rng.up_to(scenario.longest_ttl() * 2);
        if !world.host(machine, |host| host.crashed) {
            deal(&world, fault, machine, time, &mut rng);
        }
    }
}

fn deal(world: &Arc<Scene>, fault: Blow, machine: usize, time: Duration, rng: &mut Chance) {
    let note = |what: &str| world.witness.note(|| format!("## machine {machine} {what} {time:?}"));
    match fault {
        Blow::Cut => {
            note("is cut off for");
            world.host(machine, |host| host.wire.cut(true));
            after(world, time, move |world| world.host(machine, |host| host.wire.cut(false)));
        }
        Blow::Pause => {
            note("stands still for");
            world.witness.disturbed(machine);
            world.host(machine, |host| host.machine.pause());
            after(world, time, move |world| {
                world.witness.disturbed(machine);
                world.host(machine, |host| {
                    if !host.crashed {
                        host.machine.resume();
                    }
                });
            });
        }
        Blow::Jump => {
            note("jumps by");
            world.witness.disturbed(machine);
            world.host(machine, |host| host.machine.jump(time));
        }
        Blow::Crash => {
            let alive = world.hosts().iter().filter(|host| !host.crashed).count();
            if alive > 1 {
                world.witness.note(|| format!("## machine {machine} crashes"));
                world.host(machine, |host| {
                    host.crashed = true;
                    host.machine.pause();
                });
            }
        }
        Blow::Force => {
            let key = format!("key-{}", rng.below(world.weather.keys));
            if let Some(token) = world.ledger.last_token(&key) {
                let _ = world.ledger.force_release(&key, lockattr::lease::FencingToken::new(token));
            }
        }
        Blow::ShutDown => shut_down(world, machine, time / 4),
        Blow::StepBack => {
            world.witness.note(|| format!("## the store's clock goes back by {time:?}"));
            world.clock.step_back(time);
        }
        Blow::Drift => {
            let ppm = drift(&world.weather, rng);
            world.host(machine, |host| host.machine.drift(ppm));
        }
        Blow::Flaw(Flaw::Forgets) => world.ledger.forget_all(),
        Blow::Flaw(_) => {
            world.witness.note(|| format!("## the store's clock goes forward by {time:?}"));
            world.clock.step_forth(time);
        }
    }
}

fn shut_down(world: &Arc<Scene>, machine: usize, grace: Duration) {
    if world.host(machine, |host| std::mem::replace(&mut host.closing, true)) {
        return;
    }
    world.witness.note(|| format!("## machine {machine} shuts down within {grace:?}"));
    world.witness.disturbed(machine);
    let (locker, sim_machine) = world.host(machine, |host| (host.locker.clone(), host.machine.clone()));
    let task_world = Arc::clone(world);
    tokio::spawn(sim_machine.run(async move {
        task_world.host(machine, |host| host.closed = true);
        let still_held = locker.shutdown(grace).await;
        task_world
            .witness
            .note(|| format!("## machine {machine} has shut down, {} still held", still_held.len()));
        task_world.witness.disturbed(machine);
        task_world.restart(machine);
    }));
}

fn after(world: &Arc<Scene>, time: Duration, then: impl FnOnce(&Scene) + Send + 'static) {
    let world = Arc::clone(world);
    tokio::spawn(async move {
        sleep(time).await;
        then(&world);
    });
}

/// Repairs the network, and resumes every machine that has not crashed.
pub(super) fn calm_down(world: &Scene) {
    world.witness.note(|| "## all is calm".to_owned());
    for host in world.hosts().iter_mut() {
        host.wire.heal();
        if !host.crashed {
            host.machine.resume();
        }
    }
}
