//! `once_per`: a failed acquisition leaves its window open.

use super::*;
use crate::lease::Reopened;
use crate::store::{Fault, FaultStore, Verb};

/// The memory store's wall clock starts 800 seconds into an hour, and no test reaches the next.
fn hourly(locker: &Locker) -> crate::LockBuilder {
    locker.lock("k").once_per(3_600 * SECOND).expires(10 * SECOND).wait(Duration::ZERO)
}

/// A store, a locker that sees its faults, and one that does not.
fn lockers() -> (FaultStore<MemoryStore>, Locker, Locker) {
    let (faulty, store) = faulty_locker();
    let healthy = Locker::simulated(store.inner().clone(), &SimMachine::new(2));
    (store, faulty, healthy)
}

async fn assert_runs_exactly_once(locker: &Locker) {
    hourly(locker).run(async |_| ()).await.expect("the window is open");
    tokio::time::sleep(100 * SECOND).await;
    assert!(hourly(locker).acquire().await.expect_err("the job has run").is_busy());
}

#[tokio::test(start_paused = true)]
async fn a_grant_with_a_lost_or_late_response_reopens_its_window() {
    let late = 60 * SECOND;
    for fault in [Fault::LoseAnswer, Fault::LateAnswer(late), Fault::LateRequest(late)] {
        let (store, faulty, healthy) = lockers();
        store.faults().always(Verb::Acquire, fault);
        let error = hourly(&faulty).acquire().await.expect_err("no response");
        assert!(error.to_string().ends_with("`lockattr reopen KEY` or `Locker::reopen`"), "{error}");
        tokio::time::sleep(2 * late).await;
        assert_runs_exactly_once(&healthy).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_grant_is_undone_after_an_outage_that_outlasts_its_lease() {
    let (store, faulty, healthy) = lockers();
    store.faults().once(Verb::Acquire, Fault::LoseAnswer);
    store.faults().always(Verb::Acquire, Fault::Refuse);
    store.faults().always(Verb::Release, Fault::Refuse);
    let error = hourly(&faulty).acquire().await.expect_err("the first attempt is in doubt");
    assert!(error.to_string().contains("lockattr reopen"), "{error}");
    let error = hourly(&faulty).acquire().await.expect_err("no attempt is in doubt");
    assert!(!error.to_string().contains("window"), "{error}");
    tokio::time::sleep(300 * SECOND).await;
    store.faults().heal();
    tokio::time::sleep(30 * SECOND).await;
    assert_runs_exactly_once(&healthy).await;
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_is_dropped_or_shut_down_leaves_the_window_open() {
    for is_dropped in [true, false] {
        let (store, faulty, healthy) = lockers();
        store.faults().once(Verb::Acquire, Fault::LateAnswer(SECOND));
        let caller = tokio::spawn(hourly(&faulty).acquire());
        tokio::time::sleep(SECOND / 2).await;
        assert!(is_key_held(&healthy, "k").await);
        if is_dropped {
            caller.abort();
        }
        faulty.shutdown(Duration::ZERO).await;
        assert!(!matches!(caller.await, Ok(Ok(_))));
        assert_runs_exactly_once(&healthy).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_gets_the_window_of_its_own_expired_grant() {
    let (store, faulty, _) = lockers();
    store.faults().once(Verb::Acquire, Fault::LoseAnswer);
    store.faults().always(Verb::Acquire, Fault::Refuse);
    let caller = tokio::spawn(hourly(&faulty).wait(60 * SECOND).acquire());
    tokio::time::sleep(15 * SECOND).await;
    store.faults().heal();
    store.faults().always(Verb::Release, Fault::LateRequest(SECOND));
    drop(caller.await.expect("no panic").expect("the window is open"));
}

#[tokio::test(start_paused = true)]
async fn retried_releases_do_not_reopen_the_window_of_a_body_that_ran() {
    for fault in [Fault::LoseRequest, Fault::LoseAnswer] {
        let (store, faulty, healthy) = lockers();
        store.faults().once(Verb::Acquire, fault);
        store.faults().once(Verb::Release, fault);
        assert_runs_exactly_once(&faulty).await;
        assert!(hourly(&healthy).acquire().await.expect_err("the job has run").is_busy());
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiter_notices_that_an_operator_has_reopened_the_window() {
    let (_, locker, operator) = lockers();
    assert_runs_exactly_once(&locker).await;
    let waiter = tokio::spawn(hourly(&locker).wait(Wait::Forever).acquire());
    tokio::time::sleep(SECOND).await;
    assert_eq!(operator.reopen("k").await.expect("the store works"), Reopened::Reopened);
    let acquired = tokio::time::timeout(61 * SECOND, waiter).await.expect("it asks again");
    drop(acquired.expect("no panic").expect("the window is open"));
}

#[tokio::test(start_paused = true)]
async fn a_window_that_could_not_be_reopened_is_not_reported_as_busy() {
    for fails_again in [false, true] {
        let (store, faulty, _) = lockers();
        store.faults().once(Verb::Acquire, Fault::LoseAnswer);
        store.faults().always(Verb::Acquire, Fault::Refuse);
        let caller = tokio::spawn(hourly(&faulty).wait(200 * SECOND).acquire());
        tokio::time::sleep(15 * SECOND).await;
        store.faults().heal();
        store.faults().always(Verb::Release, Fault::Refuse);
        if fails_again {
            tokio::time::sleep(15 * SECOND).await;
            store.faults().always(Verb::Acquire, Fault::Refuse);
        }
        let error = caller.await.expect("no panic").expect_err("the window is used");
        assert!(!error.is_busy() && error.to_string().contains("may have used"), "{error}");
    }
}
