//! The releaser's corner cases: a cancelled attempt that never ends or that panics, and a release that is sent twice.

use super::*;
use crate::lock::engine::release::{PendingRelease, release_in_background};
use crate::store::{AcquireRequest, Fault, Store, Verb};

/// Grants a key at once, but never responds.
struct Unresponsive {
    store: MemoryStore,
    panics_when_abandoned: bool,
}

impl Store for Unresponsive {
    crate::__forward_store!(store: info supports renew release inspect list collect audit administer);

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        self.store.acquire(request).await?;
        std::future::poll_fn(|_| {
            assert!(!(self.panics_when_abandoned && request.abandonment.is_abandoned()), "an injected panic");
            std::task::Poll::Pending
        })
        .await
    }
}

async fn locker_with_cancelled_attempt(panics_when_abandoned: bool) -> Locker {
    let locker =
        Locker::simulated(Unresponsive { store: store(), panics_when_abandoned }, &SimMachine::new(1));
    tokio::time::timeout(SECOND, locker.lock("k").acquire()).await.expect_err("there is no response");
    locker
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_attempt_is_released_when_its_response_is_overdue() {
    let locker = locker_with_cancelled_attempt(false).await;
    tokio::time::sleep(4 * SECOND).await;
    assert!(is_key_held(&locker, "k").await);
    tokio::time::sleep(SECOND).await;
    wait_until_free(&locker, "k").await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_does_not_wait_for_the_response_to_a_cancelled_attempt() {
    for delay in [Duration::ZERO, SECOND] {
        let locker = locker_with_cancelled_attempt(false).await;
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        tokio::time::timeout(SECOND, locker.shutdown(Duration::ZERO)).await.expect("the release is sent");
        assert!(!is_key_held(&locker, "k").await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_attempt_that_panics_is_released() {
    wait_until_free(&locker_with_cancelled_attempt(true).await, "k").await;
}

#[tokio::test(start_paused = true)]
async fn a_release_that_the_keeper_repeats_reports_a_loss_only_if_there_was_one() {
    for is_forced in [false, true] {
        let (locker, store) = faulty_locker();
        let guard = locker.lock("k").acquire().await.expect("it is free");
        if is_forced {
            locker.force_release("k", guard.token()).await.expect("it is held");
        }
        store.faults().once(Verb::Release, Fault::LateRequest(2 * SECOND));
        let stalled = tokio::spawn(guard.release());
        tokio::time::sleep(SECOND).await;
        let take_over =
            || locker.inner.leases.adopt_stalled_releases(std::thread::current().id(), &["k".into()]);
        let holds = take_over();
        assert!(holds.len() == 1 && take_over().is_empty());
        release_in_background(&locker.inner, PendingRelease::for_ended_hold(&holds[0]));
        let result = stalled.await.expect("no panic");
        assert_eq!(result.is_err_and(|error| error.is_lost()), is_forced);
    }
}
