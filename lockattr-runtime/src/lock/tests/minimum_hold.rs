//! Minimum holds on a store that does not support them: the keeper renews the lease until the minimum hold ends.

use super::*;
use crate::store::{Fault, Verb};

#[tokio::test(start_paused = true)]
async fn the_keeper_renews_a_released_lock_until_its_minimum_hold_ends() {
    for dropped in [false, true] {
        let (locker, _) = locker_without(Feature::Keep);
        let guard = locker.lock("k").expires(3 * SECOND).min_hold(30 * SECOND).acquire().await;
        let guard = guard.expect("it is free");
        let held = guard.held();
        if dropped {
            drop(guard);
        } else {
            guard.release().await.expect("it was ours");
        }
        let error = held.check().expect_err("it was given back");
        assert!(matches!(error, LockError::Lost { cause: LossCause::GivenBack, .. }), "{error}");
        held.lost().await;
        assert!(!held.is_held() && held.remaining().is_zero());
        tokio::time::sleep(29 * SECOND).await;
        assert!(is_key_held(&locker, "k").await);
        tokio::time::sleep(2 * SECOND).await;
        assert!(!is_key_held(&locker, "k").await && locker.held().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_lost_during_its_minimum_hold_is_not_listed_as_held() {
    let (locker, _) = locker_without(Feature::Keep);
    let guard =
        locker.lock("k").expires(3 * SECOND).min_hold(30 * SECOND).acquire().await.expect("it is free");
    locker.force_release("k", guard.token()).await.expect("it is held");
    guard.lost().await;
    drop(guard);
    assert!(locker.held().is_empty());
    assert!(locker.shutdown(30 * SECOND).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_release_after_a_minimum_hold_is_retried() {
    let (locker, store) = locker_without(Feature::Keep);
    let guard =
        locker.lock("k").expires(10 * SECOND).min_hold(30 * SECOND).acquire().await.expect("it is free");
    guard.release().await.expect("it was ours");
    store.faults().times(Verb::Release, 2, Fault::LoseRequest);
    tokio::time::sleep(31 * SECOND).await;
    assert!(!is_key_held(&locker, "k").await, "it waits for its lease to run out");
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_applies_after_a_panic() {
    let (locker, _) = locker();
    let running = tokio::spawn({
        let locker = locker.clone();
        async move {
            let body = async |_| std::panic::resume_unwind(Box::new("body"));
            locker.lock("k").min_hold(10 * SECOND).run(body).await
        }
    });
    let _: Result<Result<(), LockError>, _> = running.await;
    tokio::time::sleep(9 * SECOND).await;
    assert!(is_key_held(&locker, "k").await);
    tokio::time::sleep(2 * SECOND).await;
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_outlasts_max_hold_unless_that_has_stopped_the_body() {
    for (work, is_kept) in [(9, true), (11, false)] {
        for_each_kind(async |locker, request| {
            let request = request.min_hold(3_600 * SECOND).max_hold(10 * SECOND);
            assert_eq!(request.run(|_| tokio::time::sleep(work * SECOND)).await.is_ok(), is_kept);
            // A body that was stopped has settled by then.
            tokio::time::sleep(3 * SECOND).await;
            assert_eq!(is_key_held(locker, "k").await, is_kept);
            tokio::time::sleep(3_587 * SECOND).await;
            assert_eq!(is_key_held(locker, "k").await, is_kept);
            tokio::time::sleep(2 * SECOND).await;
            assert!(!is_key_held(locker, "k").await);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_minimum_hold_that_needs_renewals_must_fit_max_hold() {
    let (locker, _) = locker_without(Feature::Keep);
    let request = locker.lock("k").max_hold(10 * SECOND);
    let error = request.clone().min_hold(11 * SECOND).acquire().await.expect_err("it is longer");
    assert!(matches!(error, LockError::InvalidOptions { .. }), "{error}");
    drop(request.min_hold(10 * SECOND).acquire().await.expect("it fits"));
}
