//! The handle of a background campaign.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lockattr::store::{FaultStore, Faults, MemoryStore, Verb};
use lockattr::{LockError, Locker, SimMachine};
use tokio::time::{Instant, sleep, timeout};

use super::leaders::DenyingStore;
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
    // Each term lasts a second, and settles for another.
    assert!(started.elapsed() < SECOND * 60, "{:?}", started.elapsed());
}

/// A locker whose acquisitions are denied until the flag is cleared, and the counts of its requests.
fn denied_locker(store: MemoryStore) -> (Locker, Arc<AtomicBool>, Faults) {
    let is_denied = Arc::new(AtomicBool::new(true));
    let store = FaultStore::new(DenyingStore(store, Arc::clone(&is_denied)));
    let faults = store.faults();
    (Locker::simulated(store, &SimMachine::new(1)), is_denied, faults)
}

#[tokio::test(start_paused = true)]
async fn a_campaign_retries_a_permanent_store_error_slowly_and_leads_after_the_repair() {
    let (locker, is_denied, faults) = denied_locker(store());
    let mut leadership = locker.lock("k").campaign().unwrap();
    assert!(matches!(leadership.changed().await, Err(LockError::Store { .. })));
    sleep(SECOND * 600).await;
    let attempts = faults.calls(Verb::Acquire);
    assert!((60..=121).contains(&attempts) && leadership.error().is_some(), "{attempts}");

    is_denied.store(false, Ordering::Relaxed);
    sleep(SECOND * 11).await;
    assert!(leadership.changed().await.unwrap().is_some() && leadership.error().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_follower_clears_its_error_after_the_repair() {
    let store = store();
    let (locker, is_denied, _) = denied_locker(store.clone());
    let leader = Locker::simulated(store, &SimMachine::new(2)).lock("k").acquire().await.unwrap();
    let mut leadership = locker.lock("k").campaign().unwrap();
    leadership.changed().await.unwrap_err();
    is_denied.store(false, Ordering::Relaxed);
    sleep(SECOND * 11).await;
    assert!(leadership.error().is_none() && !leadership.is_leader());

    leader.release().await.unwrap();
    assert!(timeout(SECOND * 5, leadership.changed()).await.unwrap().unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_loop_that_ignores_errors_does_not_spin() {
    let (locker, ..) = denied_locker(store());
    for key in ["retried", ""] {
        let mut leadership = locker.lock(key).campaign().unwrap();
        let started = Instant::now();
        for _ in 0..30 {
            leadership.changed().await.unwrap_err();
        }
        assert!((20..=30).contains(&started.elapsed().as_secs()), "{key}: {:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_or_a_drop_ends_the_slow_retries_at_once() {
    let (locker, _, faults) = denied_locker(store());
    locker.lock("dropped").campaign().unwrap().changed().await.unwrap_err();
    let attempts = faults.calls(Verb::Acquire);
    sleep(SECOND * 60).await;
    assert_eq!(faults.calls(Verb::Acquire), attempts);

    let mut leadership = locker.lock("k").campaign().unwrap();
    leadership.changed().await.unwrap_err();
    let started = Instant::now();
    assert!(locker.shutdown(SECOND * 60).await.is_empty());
    assert!(matches!(leadership.changed().await, Err(LockError::ShuttingDown { .. })));
    assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
}
