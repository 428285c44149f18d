//! Graceful shutdown: the locker grants no more locks, and leaves no request in flight.

use super::*;
use crate::store::{Fault, FaultStore, Verb};

#[tokio::test(start_paused = true)]
async fn waiters_fail_even_if_the_lock_is_released_during_shutdown() {
    let (locker, _) = locker();
    let guard = locker.lock("k").acquire().await.expect("it is free");
    let waiters: Vec<_> =
        (0..3).map(|_| tokio::spawn(locker.lock("k").wait(Wait::Forever).acquire())).collect();
    tokio::time::sleep(SECOND).await;
    let (still_held, ()) = tokio::join!(locker.shutdown(SECOND), async { drop(guard) });
    assert!(still_held.is_empty());
    for waiter in waiters {
        assert!(matches!(waiter.await.expect("no panic"), Err(LockError::ShuttingDown { .. })));
    }
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_late_grant_is_released_before_shutdown_returns() {
    let (locker, store) = faulty_locker();
    store.faults().once(Verb::Acquire, Fault::LateAnswer(SECOND));
    let acquiring = tokio::spawn(locker.lock("k").wait(Wait::Forever).acquire());
    tokio::time::sleep(SECOND / 2).await;
    assert!(is_key_held(&locker, "k").await);
    assert!(locker.shutdown(Duration::ZERO).await.is_empty());
    assert!(!is_key_held(&locker, "k").await, "the process may end now");
    assert!(matches!(acquiring.await.expect("no panic"), Err(LockError::ShuttingDown { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_arrives_during_shutdown_has_no_minimum_hold() {
    let (locker, store) = faulty_locker();
    store.faults().once(Verb::Acquire, Fault::LateAnswer(SECOND));
    let acquiring = tokio::spawn(locker.lock("k").min_hold(3_600 * SECOND).acquire());
    tokio::time::sleep(SECOND / 2).await;
    assert!(locker.shutdown(Duration::ZERO).await.is_empty());
    assert!(matches!(acquiring.await.expect("no panic"), Err(LockError::ShuttingDown { .. })));
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_a_bounded_time_for_releases() {
    let (locker, store) = faulty_locker();
    let guards = [locker.lock("a").acquire().await, locker.lock("b").acquire().await];
    store.faults().once(Verb::Release, Fault::LateRequest(SECOND));
    store.faults().once(Verb::Release, Fault::Hang);
    drop(guards);
    let started = tokio::time::Instant::now();
    let unconfirmed = locker.shutdown(Duration::ZERO).await;
    assert!(matches!(&unconfirmed[..], [held] if !held.is_held()), "{unconfirmed:?}");
    assert!(started.elapsed() >= SECOND && started.elapsed() <= 6 * SECOND, "{:?}", started.elapsed());
    assert!(!is_key_held(&locker, "a").await || !is_key_held(&locker, "b").await);
}

#[tokio::test(start_paused = true)]
async fn releases_are_retried_throughout_the_grace_period() {
    let (locker, store) = faulty_locker();
    let guard = locker.lock("k").acquire().await.expect("it is free");
    store.faults().always(Verb::Release, Fault::Refuse);
    drop(guard);
    let heals = async {
        tokio::time::sleep(8 * SECOND).await;
        store.faults().heal();
    };
    assert!(tokio::join!(locker.shutdown(30 * SECOND), heals).0.is_empty());
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn an_unpolled_request_does_not_delay_shutdown_for_the_grace_period() {
    let store = store();
    let [locker, other] = [1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed)));
    let _guard = other.lock("k").acquire().await.expect("it is free");
    let mut waiting = std::pin::pin!(locker.lock("k").wait(Wait::Forever).acquire());
    tokio::time::timeout(SECOND, &mut waiting).await.expect_err("it is taken");
    let started = tokio::time::Instant::now();
    assert!(locker.shutdown(30 * SECOND).await.is_empty());
    assert!(started.elapsed() <= 6 * SECOND, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_lost_is_not_listed_as_held() {
    let (locker, _) = locker();
    let guard = locker.lock("k").expires(SECOND).renew(false).acquire().await.expect("it is free");
    guard.lost().await;
    assert!(locker.held().is_empty());
    assert!(locker.shutdown(SECOND).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn shutdown_does_not_release_the_lock_of_a_running_body() {
    let (locker, _) = locker();
    let running = tokio::spawn({
        let locker = locker.clone();
        async move {
            locker.lock("k").expires(10 * SECOND).run(async |_| std::future::pending::<()>().await).await
        }
    });
    tokio::task::yield_now().await;
    assert_eq!(locker.shutdown(2 * SECOND).await.len(), 1);
    assert!(is_key_held(&locker, "k").await && !running.is_finished());
    let ended = running.await.expect("no panic");
    assert!(matches!(ended, Err(LockError::Lost { cause: LossCause::ShutDown, .. })), "{ended:?}");
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_a_release_in_flight() {
    let machine = SimMachine::new(1);
    let store = FaultStore::new(store());
    let faults = store.faults();
    let locker = Locker::simulated(store, &machine);
    let guard = locker.lock("k").acquire().await.expect("it is free");
    faults.once(Verb::Release, Fault::LateRequest(2 * SECOND));
    let releasing = tokio::spawn(guard.release());
    tokio::task::yield_now().await;
    assert!(locker.shutdown(SECOND).await.is_empty());
    assert!(!is_key_held(&locker, "k").await);
    releasing.await.expect("no panic").expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_arrives_after_a_shutdown_is_released() {
    let machine = SimMachine::new(1);
    let store = FaultStore::new(store());
    let faults = store.faults();
    let locker = Locker::simulated(store, &machine);
    faults.once(Verb::Acquire, Fault::LateAnswer(SECOND / 2));
    let waiting = tokio::spawn(locker.lock("k").wait(Wait::Forever).acquire());
    tokio::task::yield_now().await;
    assert!(locker.shutdown(Duration::ZERO).await.is_empty());
    let rejected = waiting.await.expect("no panic");
    assert!(matches!(rejected, Err(LockError::ShuttingDown { .. })), "{rejected:?}");
    wait_until_free(&locker, "k").await;
}
