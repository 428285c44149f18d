//! Cancellation at any await point, and late or lost responses, never leak a lease.

use super::*;
use crate::store::{Fault, Verb};

/// The faults to inject into the first requests of an operation.
const FAULTS: [Option<Fault>; 6] = [
    None,
    Some(Fault::LoseAnswer),
    Some(Fault::LoseRequest),
    Some(Fault::LateAnswer(Duration::from_millis(300))),
    Some(Fault::LateRequest(Duration::from_millis(300))),
    Some(Fault::Repeat(Duration::from_millis(300))),
];

fn locker_failing_twice(verb: Verb, fault: Option<Fault>) -> (Locker, FaultStore<MemoryStore>) {
    let (locker, store) = faulty_locker();
    if let Some(fault) = fault {
        store.faults().times(verb, 2, fault);
    }
    (locker, store)
}

/// Polls `future` up to `times` times, with a little time between, and drops it. Returns whether it was
/// ready.
async fn poll_then_drop<F: Future>(future: F, times: usize) -> bool {
    let mut future = Box::pin(future);
    for _ in 0..times {
        if poll_once(future.as_mut()).await {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(13)).await;
    }
    false
}

/// Asserts that a ten-second lease is gone well before it would expire, whatever was still in flight.
async fn assert_no_lease_leaked(locker: &Locker, case: &str) {
    tokio::time::sleep(Duration::from_millis(3_500)).await;
    assert!(!is_key_held(locker, "k").await, "{case}");
    assert!(locker.held().is_empty(), "{case}");
}

#[tokio::test(start_paused = true)]
async fn an_acquisition_cancelled_at_any_await_leaks_no_lease() {
    for fault in FAULTS {
        for polls in 0.. {
            let (locker, _) = locker_failing_twice(Verb::Acquire, fault);
            let ready =
                poll_then_drop(locker.lock("k").expires(10 * SECOND).wait(SECOND).acquire(), polls).await;
            assert_no_lease_leaked(&locker, &format!("{fault:?}, {polls} polls")).await;
            if ready {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_this_process_is_releasing_is_not_busy() {
    let (locker, _) =
        locker_failing_twice(Verb::Release, Some(Fault::LateRequest(Duration::from_millis(300))));
    drop(locker.lock("k").acquire().await.expect("it is free"));
    let _guard = locker.lock("k").acquire().await.expect("it comes back");
    assert!(locker.lock("k").acquire().await.expect_err("it is held").is_busy());
}

#[tokio::test(start_paused = true)]
async fn a_release_cancelled_at_any_await_continues_in_the_background() {
    for fault in FAULTS {
        for polls in 0.. {
            let (locker, _) = locker_failing_twice(Verb::Release, fault);
            let guard = locker.lock("k").expires(10 * SECOND).acquire().await.expect("it is free");
            let ready = poll_then_drop(guard.release(), polls).await;
            assert_no_lease_leaked(&locker, &format!("{fault:?}, {polls} polls")).await;
            if ready {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_multi_key_call_cancelled_at_any_await_leaks_no_lease() {
    for (fault, verb) in FAULTS.into_iter().flat_map(|fault| [(fault, Verb::Acquire), (fault, Verb::Release)])
    {
        for polls in 0.. {
            let (locker, store) = locker_failing_twice(verb, fault);
            store.faults().hide(Feature::AtomicMany);
            let keys = ["k", "l", "m"];
            let work = locker.lock_many(keys).expires(10 * SECOND).wait(SECOND).run(async |_| ());
            let ready = poll_then_drop(work, polls).await;
            assert_no_lease_leaked(&locker, &format!("{verb:?} {fault:?}, {polls} polls")).await;
            assert!(
                !is_key_held(&locker, "l").await && !is_key_held(&locker, "m").await,
                "{fault:?}, {polls} polls"
            );
            if ready {
                break;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_response_is_retried_with_the_same_owner_and_is_not_busy() {
    for wait in [Duration::ZERO, SECOND] {
        for fault in [Fault::LoseAnswer, Fault::LateAnswer(7 * SECOND), Fault::LateRequest(7 * SECOND)] {
            let (locker, store) = locker_failing_twice(Verb::Acquire, None);
            store.faults().once(Verb::Acquire, fault);
            let guard = locker.lock("k").expires(30 * SECOND).wait(wait).acquire().await;
            let guard = guard.unwrap_or_else(|error| panic!("{wait:?} {fault:?}: {error}"));
            // The delayed request finds its own owner, and changes nothing.
            tokio::time::sleep(10 * SECOND).await;
            assert!(guard.is_held());
            guard.release().await.expect("it was ours");
            assert!(!is_key_held(&locker, "k").await, "{wait:?} {fault:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejected_request_needs_no_release() {
    let (locker, store) = locker_failing_twice(Verb::Acquire, None);
    store.faults().always(Verb::Acquire, Fault::Refuse);
    let error = locker.lock("k").acquire().await.expect_err("the store refuses");
    assert!(matches!(error, LockError::Store { .. }), "{error}");
    tokio::time::sleep(100 * SECOND).await;
    assert_eq!(store.faults().calls(Verb::Release), 0);
}

#[tokio::test(start_paused = true)]
async fn a_possible_grant_is_released_repeatedly_until_it_would_have_expired() {
    let (locker, store) = locker_failing_twice(Verb::Acquire, None);
    // The request arrives 20 seconds after the caller has given up.
    store.faults().always(Verb::Acquire, Fault::LateRequest(20 * SECOND));
    let error = locker.lock("k").acquire().await.expect_err("there is no answer");
    assert!(matches!(error, LockError::Store { .. }), "{error}");
    let mut seen = false;
    for _ in 0..1_000 {
        seen |= is_key_held(&locker, "k").await;
        tokio::time::sleep(Duration::from_millis(21)).await;
    }
    assert!(seen && !is_key_held(&locker, "k").await);
    tokio::time::sleep(60 * SECOND).await;
    let calls = store.faults().calls(Verb::Release);
    tokio::time::sleep(60 * SECOND).await;
    assert_eq!(store.faults().calls(Verb::Release), calls, "it goes on for ever");
}

#[tokio::test(start_paused = true)]
async fn a_failed_release_never_replaces_the_bodys_result() {
    let (locker, store) = locker_failing_twice(Verb::Release, None);
    store.faults().always(Verb::Release, Fault::LoseRequest);
    assert_eq!(locker.lock("k").expires(SECOND).run(async |_| 7).await.expect("it is free"), 7);
    assert!(is_key_held(&locker, "k").await);
    store.faults().heal();
    wait_until_free(&locker, "k").await;
}

/// A timed-out attempt arrives long after its owner has released the key and others have held it.
#[tokio::test(start_paused = true)]
async fn a_request_that_arrives_after_its_release_holds_the_key_for_at_most_a_second() {
    let store = store();
    let late = FaultStore::new(store.clone());
    let [locker, other] = [1, 2].map(|seed| Locker::simulated(late.clone(), &SimMachine::new(seed)));
    late.faults().once(Verb::Acquire, Fault::LateRequest(7 * SECOND));
    let long = |locker: &Locker| locker.lock("k").expires(30 * SECOND).acquire();
    let started = tokio::time::Instant::now();
    long(&locker).await.expect("it asks again").release().await.expect("it was ours");
    long(&other).await.expect("it is free").release().await.expect("it was ours");
    while !is_key_held(&other, "k").await {
        assert!(started.elapsed() < 8 * SECOND, "the request never arrives");
        tokio::time::sleep(SECOND / 1_000).await;
    }
    assert!(started.elapsed() >= 7 * SECOND);
    tokio::time::sleep(SECOND).await;
    assert!(!is_key_held(&other, "k").await);
    // Once it has arrived, nothing more is released.
    let released = late.faults().calls(Verb::Release);
    tokio::time::sleep(60 * SECOND).await;
    assert_eq!(late.faults().calls(Verb::Release), released);
}

/// Each of these requests may still arrive, so its lease is released again and again until it would have expired.
#[tokio::test(start_paused = true)]
async fn releases_for_many_lost_requests_do_not_flood_the_store() {
    let (locker, store) = locker_failing_twice(Verb::Acquire, None);
    store.faults().always(Verb::Acquire, Fault::LoseRequest);
    for number in 0..1_000 {
        let key = format!("k{number}");
        assert!(!poll_then_drop(locker.lock(key).expires(600 * SECOND).acquire(), 1).await);
    }
    tokio::time::sleep(60 * SECOND).await;
    let before = store.faults().calls(Verb::Release);
    tokio::time::sleep(60 * SECOND).await;
    let in_a_minute = store.faults().calls(Verb::Release) - before;
    assert!((1_000..20_000).contains(&in_a_minute), "{in_a_minute}");
}
