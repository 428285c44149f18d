//! Injects faults while the program runs, and heals them afterwards.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::scenario::InjectedBug;
use super::world::{World, random_drift_ppm};
use crate::rng::Rng;

#[derive(Clone, Copy)]
enum Fault {
    Partition,
    Pause,
    ClockJump,
    Crash,
    ForceRelease,
    ShutDown,
    StoreClockStepBack,
    ClockDrift,
    Flaw(InjectedBug),
}

/// Injects random faults until it is aborted.
pub(super) async fn run_nemesis(world: Arc<World>, mut rng: Rng) {
    let scenario = world.scenario.clone();
    let choice = [
        (scenario.partitions, Fault::Partition),
        (scenario.pauses, Fault::Pause),
        (scenario.clock_jumps, Fault::ClockJump),
        (scenario.crashes, Fault::Crash),
        (scenario.forced_releases, Fault::ForceRelease),
        (scenario.shutdowns, Fault::ShutDown),
        (scenario.store_clock_steps_back, Fault::StoreClockStepBack),
        (scenario.max_drift_ppm > 0, Fault::ClockDrift),
    ];
    let mut faults: Vec<_> =
        choice.into_iter().filter_map(|(enabled, fault)| enabled.then_some(fault)).collect();
    if let Some(flaw @ (InjectedBug::LosesRecords | InjectedBug::ClockJumpsForward)) = scenario.bug {
        faults.push(Fault::Flaw(flaw));
    }

    if faults.is_empty() {
        return;
    }

    loop {
        sleep(Duration::from_millis(20) + rng.duration_up_to(scenario.longest_ttl() / 2)).await;
        let (fault, machine) = (rng.pick(&faults), rng.below(scenario.machines));
        let time = rng.duration_up_to(scenario.longest_ttl() * 2);
        if !world.with_host(machine, |host| host.crashed) {
            inject(&world, fault, machine, time, &mut rng);
        }
    }
}

fn inject(world: &Arc<World>, fault: Fault, machine: usize, time: Duration, rng: &mut Rng) {
    let note = |what: &str| world.history.trace(|| format!("## machine {machine} {what} {time:?}"));
    match fault {
        Fault::Partition => partition(world, machine, time),
        Fault::Pause => {
            note("stands still for");
            world.history.record_disruption(machine);
            world.with_host(machine, |host| host.machine.pause());
            run_after(world, time, move |world| {
                world.history.record_disruption(machine);
                world.with_host(machine, |host| {
                    if !host.crashed {
                        host.machine.resume();
                    }
                });
            });
        }
        Fault::ClockJump => {
            note("jumps by");
            world.history.record_disruption(machine);
            world.with_host(machine, |host| host.machine.jump(time));
        }
        Fault::Crash => {
            let alive = world.hosts().iter().filter(|host| !host.crashed).count();
            if alive > 1 {
                world.history.trace(|| format!("## machine {machine} crashes"));
                world.history.record_disruption(machine);
                world.with_host(machine, |host| {
                    host.crashed = true;
                    host.machine.pause();
                });
            }
        }
        Fault::ForceRelease => {
            let key = format!("key-{}", rng.below(world.scenario.keys));
            if let Some(token) = world.oracle.last_token(&key) {
                let _ = world.oracle.force_release(&key, lockattr::FencingToken::new(token));
            }
        }
        Fault::ShutDown => shut_down(world, machine, time / 4),
        Fault::StoreClockStepBack => {
            world.history.trace(|| format!("## the store's clock goes back by {time:?}"));
            world.clock.step_back(time);
        }
        Fault::ClockDrift => {
            let ppm = random_drift_ppm(&world.scenario, rng);
            world.with_host(machine, |host| host.machine.drift(ppm));
        }
        Fault::Flaw(InjectedBug::LosesRecords) => world.oracle.forget_all(),
        Fault::Flaw(_) => {
            world.history.trace(|| format!("## the store's clock goes forward by {time:?}"));
            world.clock.step_forward(time);
        }
    }
}

/// Cuts `machine` off from the store for `time`, unless the network has been healed.
pub(super) fn partition(world: &Arc<World>, machine: usize, time: Duration) {
    if world.with_host(machine, |host| host.network.is_healed()) {
        return;
    }
    world.history.trace(|| format!("## machine {machine} is cut off for {time:?}"));
    world.with_host(machine, |host| host.network.set_partitioned(true));
    run_after(world, time, move |world| {
        world.with_host(machine, |host| host.network.set_partitioned(false));
    });
}

fn shut_down(world: &Arc<World>, machine: usize, grace: Duration) {
    if world.with_host(machine, |host| std::mem::replace(&mut host.closing, true)) {
        return;
    }
    world.history.trace(|| format!("## machine {machine} shuts down within {grace:?}"));
    world.history.record_disruption(machine);
    let (locker, sim_machine) = world.with_host(machine, |host| (host.locker.clone(), host.machine.clone()));
    let task_world = Arc::clone(world);
    tokio::spawn(sim_machine.run(async move {
        task_world.with_host(machine, |host| host.closed = true);
        let still_held = locker.shutdown(grace).await;
        task_world
            .history
            .trace(|| format!("## machine {machine} has shut down, {} still held", still_held.len()));
        task_world.history.record_disruption(machine);
        task_world.restart(machine);
    }));
}

fn run_after(world: &Arc<World>, time: Duration, then: impl FnOnce(&World) + Send + 'static) {
    let world = Arc::clone(world);
    tokio::spawn(async move {
        sleep(time).await;
        then(&world);
    });
}

/// Repairs the network, and resumes every machine that has not crashed.
pub(super) fn heal_all(world: &World) {
    world.history.trace(|| "## all is calm".to_owned());
    for host in world.hosts().iter_mut() {
        host.network.heal();
        if !host.crashed {
            host.machine.resume();
        }
    }
}
