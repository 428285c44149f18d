//! The limit on acquisitions while renewals are slow.

use super::*;
use crate::store::{Fault, FaultStore, Verb};

#[tokio::test(start_paused = true)]
async fn the_concurrency_limit_grows_on_a_high_latency_store() {
    let store = FaultStore::new(store());
    store.faults().always(Verb::Acquire, Fault::LateAnswer(SECOND * 3 / 10));
    let locker = Locker::simulated(store, &SimMachine::new(1));
    let start = locker.inner.env.now();
    locker.inner.backpressure.enable_until(start + 60 * SECOND);
    let tasks: Vec<_> = (0..400).map(|key| tokio::spawn(locker.lock(format!("k{key}")).acquire())).collect();
    let mut guards = Vec::new();
    for task in tasks {
        guards.push(task.await.expect("no panic").expect("the key is free"));
    }
    // At the minimum limit, this would take 7.5 simulated seconds.
    assert!(locker.inner.env.now().since(start) < 3 * SECOND);
}
