//! The gauge of store outages.

use tokio::time::{sleep, timeout};

use super::metric_values::{SummingRecorder, with_recorder};
use super::*;
use crate::store::{Fault, Verb};

fn has_outage(sums: &SummingRecorder) -> bool {
    let outages = sums.gauge("lockattr_store_outages");
    assert!(outages >= 0.0, "{outages}");
    outages > 0.0
}

/// Makes a call whose caller leaves after three seconds of a ten-second wait.
async fn call_impatiently(locker: &Locker) {
    timeout(3 * SECOND, locker.lock("order").wait(10 * SECOND).acquire())
        .await
        .expect_err("the store is down");
}

/// Returns a locker whose callers have met `fault` for half a minute.
async fn locker_in_outage(fault: Fault) -> (Locker, FaultStore<MemoryStore>) {
    let (locker, store) = faulty_locker();
    for verb in [Verb::Acquire, Verb::Release] {
        store.faults().always(verb, fault);
    }
    for _ in 0..10 {
        call_impatiently(&locker).await;
    }
    (locker, store)
}

#[test]
fn an_outage_counts_until_the_recovery_although_every_caller_leaves() {
    for fault in [Fault::Refuse, Fault::Hang] {
        with_recorder(async |sums| {
            let (locker, store) = locker_in_outage(fault).await;
            for _ in 0..5 {
                sleep(60 * SECOND).await;
                assert!(has_outage(sums), "{fault:?}");
                call_impatiently(&locker).await;
            }
            assert_eq!(sums.count("lockattr_acquire_total", "store_error"), 0);

            store.faults().heal();
            let _guard = locker.lock("other").await.expect("it is free");
            sleep(SECOND).await;
            assert!(!has_outage(sums), "{fault:?}");
        });
    }
}

#[test]
fn an_outage_counts_while_a_call_waits_forever() {
    with_recorder(async |sums| {
        let (locker, store) = faulty_locker();
        store.faults().always(Verb::Acquire, Fault::Refuse);
        tokio::spawn(locker.lock("order").wait(Wait::Forever).acquire());
        for _ in 0..60 {
            sleep(10 * SECOND).await;
            assert!(has_outage(sums));
        }
    });
}

#[test]
fn an_idle_process_stops_counting_an_outage_until_its_next_failure() {
    with_recorder(async |sums| {
        let (locker, _) = locker_in_outage(Fault::Refuse).await;
        sleep(100 * SECOND).await;
        assert!(!has_outage(sums));
        call_impatiently(&locker).await;
        assert!(has_outage(sums));
    });
}

#[test]
fn an_outage_ends_with_its_own_store() {
    with_recorder(async |sums| {
        let first = locker_in_outage(Fault::Refuse).await;
        let second = locker_in_outage(Fault::Refuse).await;
        for (dropped, is_left) in [(first, true), (second, false)] {
            drop(dropped);
            sleep(SECOND).await;
            assert_eq!(has_outage(sums), is_left);
        }
    });
}

#[test]
fn a_single_failure_is_no_outage() {
    with_recorder(async |sums| {
        let (locker, store) = faulty_locker();
        store.faults().always(Verb::Acquire, Fault::Hang);
        call_impatiently(&locker).await;
        sleep(10 * SECOND).await;
        assert!(!has_outage(sums));
    });
}
