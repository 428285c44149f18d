//! The manual's payment, while its store is silent for twelve seconds, as in a failover.

use std::time::Duration;

use lockattr::store::{Fault, FaultStore, MemoryStore};
use lockattr::{LockError, Locker, SimMachine, distributed_lock};
use tokio::time::sleep;

const WORK: Duration = Duration::from_secs(15);

#[distributed_lock(key = "order:{order}", wait = 10, on_cancel = finish, max_hold = 20, locker = locker)]
async fn pay(locker: Locker, order: u64) -> Result<(), LockError> {
    sleep(WORK).await;
    Ok(())
}

#[distributed_lock(key = "order:{order}", expires = 10, on_cancel = finish, max_hold = 20, locker = locker)]
async fn pay_with_a_short_lease(locker: Locker, order: u64) -> Result<(), LockError> {
    sleep(WORK).await;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_default_lease_outlasts_an_outage_that_stops_a_short_one() {
    let clock = SimMachine::new(0);
    let store = MemoryStore::with_clock(move || (clock.now(), Duration::from_nanos(clock.now().as_nanos())));
    let store = FaultStore::new(store);
    let faults = store.faults();
    let locker = Locker::simulated(store, &SimMachine::new(1));
    let outage = async {
        sleep(Duration::from_secs(2)).await;
        faults.cut_with(Fault::Hang);
        sleep(Duration::from_secs(12)).await;
        faults.heal();
    };

    let (default, short, ()) =
        tokio::join!(pay(locker.clone(), 1), pay_with_a_short_lease(locker.clone(), 2), outage);

    default.unwrap();
    assert!(short.unwrap_err().is_lost());
}

#[test]
fn the_manual_has_these_options() {
    let options =
        r#"#[distributed_lock(key = "order:{order}", wait = 10, on_cancel = finish, max_hold = 20)]"#;
    assert!(include_str!("../../../examples/shop.rs").contains(options));
    assert!(include_str!("../../../src/distributed_lock.md").contains(options));
}
