//! Multi-key requests, on a store that acquires the keys one by one.

use super::*;
use crate::store::{Fault, Verb};

#[tokio::test(start_paused = true)]
async fn a_delayed_rollback_does_not_release_a_later_attempts_keys() {
    let (locker, store) = locker_without(Feature::AtomicMany);
    let other = locker.lock("b").acquire().await.expect("it is free");
    // `a` is granted and `b` is not. The rollback of `a` arrives after its timeout.
    store.faults().once(Verb::Release, Fault::LateRequest(20 * SECOND));
    let waiting = tokio::spawn(locker.lock_many(["a", "b"]).wait(Wait::Forever).acquire());
    tokio::time::sleep(SECOND).await;
    other.release().await.expect("it was ours");
    let both = waiting.await.expect("no panic").expect("it waits");
    for _ in 0..40 {
        tokio::time::sleep(SECOND).await;
        assert!(both.is_held() && is_key_held(&locker, "a").await && is_key_held(&locker, "b").await);
    }
    both.release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn a_multi_key_waiter_holds_no_key() {
    let (locker, _) = locker_without(Feature::AtomicMany);
    let _other = locker.lock("c").acquire().await.expect("it is free");
    let waiting = tokio::spawn(locker.lock_many(["c", "b", "a", "b"]).wait(Wait::Forever).acquire());
    tokio::time::sleep(5 * SECOND).await;
    assert!(!is_key_held(&locker, "a").await && !is_key_held(&locker, "b").await);
    waiting.abort();
}

#[tokio::test(start_paused = true)]
async fn opposite_orders_do_not_block_each_other() {
    let (locker, _) = locker_without(Feature::AtomicMany);
    let tasks = (0..20).map(|number| {
        let keys = if number % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
        let request = locker.lock_many(keys).wait(Wait::Forever);
        tokio::spawn(async move { request.run(async |_| tokio::time::sleep(SECOND).await).await })
    });
    for task in tasks.collect::<Vec<_>>() {
        let ended = tokio::time::timeout(60 * SECOND, task).await;
        ended.expect("they get there").expect("no panic").expect("it waits");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_rollback_is_a_store_error_rather_than_busy() {
    let (locker, store) = locker_without(Feature::AtomicMany);
    store.faults().once(Verb::Acquire, Fault::LateAnswer(30 * SECOND));
    store.faults().always(Verb::Release, Fault::LoseRequest);
    let error =
        locker.lock_many(["a", "b"]).wait(6 * SECOND).acquire().await.expect_err("it is in its own way");
    assert!(matches!(error, LockError::Store { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn each_key_has_a_token_and_a_nested_request_for_any_would_deadlock() {
    let (locker, _) = locker_without(Feature::AtomicMany);
    let ran = locker.lock_many(["b", "a"]).run(async |held| {
        assert_eq!(held.keys().collect::<Vec<_>>(), ["a", "b"]);
        assert!(held.token_of("a").is_some() && held.token_of("b").is_some() && held.token_of("c").is_none());
        for key in ["a", "b"] {
            let again = locker.lock_many(["c", key]).wait(Wait::Forever).acquire().await;
            assert!(matches!(again, Err(LockError::WouldDeadlock { .. })), "{again:?}");
        }
        let free = locker.lock("c").acquire().await.expect("another key is free");
        // A spawned task is not the body, so it waits.
        let spawned = tokio::spawn(locker.lock("a").wait(SECOND).acquire());
        assert!(matches!(spawned.await.expect("no panic"), Err(LockError::Busy { .. })));
        free.release().await.expect("it was ours");
    });
    ran.await.expect("they are free");
}

#[tokio::test(start_paused = true)]
async fn the_keys_of_one_lock_are_renewed_concurrently() {
    let (locker, store) = locker_without(Feature::AtomicMany);
    let keys: Vec<_> = (0..20).map(|number| format!("k{number}")).collect();
    let guard = locker.lock_many(keys).expires(SECOND).acquire().await.expect("they are free");
    store.faults().always(Verb::Renew, Fault::LateAnswer(SECOND / 20));
    tokio::time::sleep(10 * SECOND).await;
    guard.release().await.expect("none was lost");
}

#[tokio::test(start_paused = true)]
async fn a_call_with_a_lost_response_retries_even_behind_another_waiter() {
    for permits in [None, Some(1)] {
        let (locker, store) = faulty_locker();
        let holder = locker.lock("a").acquire().await.expect("it is free");
        let both = tokio::spawn(locker.lock_many(["a", "b"]).wait(Wait::Forever).run(async |_| ()));
        tokio::time::sleep(SECOND * 5).await;

        store.faults().once(Verb::Acquire, Fault::LoseAnswer);
        let request = permits.into_iter().fold(locker.lock("b"), crate::LockBuilder::permits);
        let single = tokio::spawn(request.wait(Wait::Forever).run(async |_| ()));
        while !is_key_held(&locker, "b").await {
            tokio::task::yield_now().await;
        }
        holder.release().await.expect("it was ours");

        for call in [single, both] {
            let ended = tokio::time::timeout(SECOND, call).await;
            ended.expect("nobody waits for the lease to expire").expect("no panic").expect("it waits");
        }
    }
}

/// A request for 64 keys, on a store that takes `delay` for each.
fn many_slow_keys(delay: Duration) -> (crate::LockBuilder, Locker, FaultStore<MemoryStore>) {
    let (locker, store) = locker_without(Feature::AtomicMany);
    for verb in [Verb::Acquire, Verb::Renew, Verb::Release] {
        store.faults().always(verb, Fault::LateAnswer(delay));
    }
    (locker.lock_many((0..64).map(|n| format!("{n:02}"))), locker, store)
}

#[tokio::test(start_paused = true)]
async fn the_most_keys_work_on_a_slow_store() {
    for millis in [80, 450] {
        for wait in [Duration::ZERO, SECOND, 30 * SECOND] {
            for read in [false, true] {
                let (request, locker, store) = many_slow_keys(Duration::from_millis(millis));
                let started = tokio::time::Instant::now();
                let guard = request.read(read).wait(wait).acquire().await.expect("they are free");
                assert!(started.elapsed() + guard.remaining() <= 60 * SECOND, "the first key expires first");

                tokio::time::sleep(200 * SECOND).await;
                assert!(guard.is_held());
                guard.release().await.expect("they were ours");
                assert_eq!(store.faults().calls(Verb::Release), 64);
                assert_eq!(locker.list("", None, 100).await.expect("the store responds"), []);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_take_half_of_their_lease_fail_with_advice() {
    let (request, _, _) = many_slow_keys(SECOND);
    let started = tokio::time::Instant::now();
    let error = request.clone().acquire().await.expect_err("they take 64 seconds");
    assert!(error.to_string().contains("fewer keys or a longer `expires`"), "{error}");
    assert!(started.elapsed() < 35 * SECOND, "{:?}", started.elapsed());

    request.expires(150 * SECOND).wait(200 * SECOND).run(async |_| ()).await.expect("the advice works");
}

#[tokio::test(start_paused = true)]
async fn a_silent_store_fails_many_keys_as_soon_as_one() {
    let (request, _, store) = many_slow_keys(Duration::from_millis(10));
    let guard = request.clone().acquire().await.expect("they are free");
    store.faults().cut_with(Fault::Hang);

    let started = tokio::time::Instant::now();
    let error = guard.release().await.expect_err("the store hangs");
    assert!(error.to_string().contains("no response within 5s"), "{error}");
    assert!(started.elapsed() < 6 * SECOND, "{:?}", started.elapsed());

    let started = tokio::time::Instant::now();
    let error = request.wait(SECOND).acquire().await.expect_err("the store hangs");
    assert!(error.to_string().contains("no response within"), "{error}");
    assert!(started.elapsed() < 3 * SECOND, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_renewal_on_a_silent_store_does_not_blame_the_keys() {
    let (request, _, store) = many_slow_keys(Duration::from_millis(10));
    let body = async |_| {
        store.faults().cut_with(Fault::Hang);
        std::future::pending::<()>().await;
    };
    let error = request.run(body).await.expect_err("the lock is lost");
    assert!(format!("{error:?}").contains("no response within"), "{error:?}");
}
