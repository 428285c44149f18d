//! The handle of a background campaign.

use lockattr::store::Verb;
use lockattr::{LockError, Locker, SimMachine};
use tokio::time::{Instant, sleep};

use super::{SECOND, lockers, store};

#[tokio::test(start_paused = true)]
async fn is_leader_follows_an_outage_and_dropping_the_last_handle_resigns() {
    let (locker, rival, faults) = lockers();
    let mut first = locker.lock("k").expires(SECOND * 10).campaign().unwrap();
    let token = first.changed().await.unwrap();
    let mut second = rival.lock("k").expires(SECOND * 1000).campaign().unwrap();
    sleep(SECOND * 60).await;
    assert!(token.is_some() && first.token() == token && !second.is_leader());

    faults.cut();
    assert!(second.changed().await.unwrap() > token && !first.is_leader());
    assert_eq!(first.changed().await.unwrap(), None);
    faults.heal();

    let mut clone = second.clone();
    drop(second);
    sleep(SECOND * 60).await;
    assert!(clone.is_leader() && clone.changed().await.unwrap().is_some());
    let (token, resigned) = (clone.token(), Instant::now());
    drop(clone);
    assert!(first.changed().await.unwrap() > token && resigned.elapsed() < SECOND * 5);

    drop(first);
    sleep(SECOND).await;
    let attempts = faults.calls(Verb::Acquire);
    sleep(SECOND * 60).await;
    assert_eq!((faults.calls(Verb::Acquire), rival.leader("k").await.unwrap()), (attempts, None));
}

#[tokio::test(start_paused = true)]
async fn is_leader_is_false_right_after_a_pause_longer_than_the_lease() {
    let machine = SimMachine::new(1);
    let mut leadership = Locker::simulated(store(), &machine).lock("k").expires(SECOND).campaign().unwrap();
    assert!(leadership.changed().await.unwrap().is_some());
    machine.jump(SECOND * 2);
    assert!(!leadership.is_leader());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_resigns_and_errors_are_reported() {
    let (locker, other, _) = lockers();
    let mut leadership = locker.lock("k").campaign().unwrap();
    leadership.changed().await.unwrap();
    assert!(locker.shutdown(SECOND * 60).await.is_empty());
    assert_eq!((leadership.changed().await.unwrap(), other.leader("k").await.unwrap()), (None, None));
    assert!(matches!(leadership.changed().await, Err(LockError::ShuttingDown { .. })));

    assert!(matches!(other.lock("k").permits(2).campaign(), Err(LockError::InvalidOptions { .. })));
    let mut invalid = other.lock("").campaign().unwrap();
    assert!(
        matches!(invalid.changed().await, Err(LockError::InvalidKey { .. })) && invalid.error().is_some()
    );
}

#[tokio::test(start_paused = true)]
async fn reaching_max_hold_causes_no_backoff() {
    let (locker, _, _) = lockers();
    let mut leadership = locker.lock("k").max_hold(SECOND).campaign().unwrap();
    let (started, mut terms) = (Instant::now(), 0);
    while terms < 30 {
        terms += u32::from(leadership.changed().await.unwrap().is_some());
    }
    assert!(started.elapsed() < SECOND * 30, "{:?}", started.elapsed());
}
