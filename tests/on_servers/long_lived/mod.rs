//! Locks that outlast a call: leader election and tickets.

mod candidates;
mod leaders;
mod leadership;
mod tickets;

use std::time::Duration;

use lockattr::store::{FaultStore, Faults, MemoryStore};
use lockattr::{Locker, SimMachine};

const SECOND: Duration = Duration::from_secs(1);

/// A store that follows tokio's paused clock.
fn store() -> MemoryStore {
    let machine = SimMachine::new(0);
    MemoryStore::with_clock(move || (machine.now(), Duration::from_nanos(machine.now().as_nanos())))
}

/// Two processes on one store, and the faults of the first.
fn lockers() -> (Locker, Locker, Faults) {
    let store = store();
    let wrapped = FaultStore::new(store.clone());
    let faults = wrapped.faults();
    (Locker::simulated(wrapped, &SimMachine::new(1)), Locker::simulated(store, &SimMachine::new(2)), faults)
}
