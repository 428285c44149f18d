//! What the releaser does with a response: whether it sends a release, wakes local waiters, or warns.

use tokio::time::{sleep, timeout};

use super::log::Log;
use super::*;
use crate::error::{Locked, StoreError};
use crate::lease::{Lease, Owner, Released};
use crate::lock::engine::release::{PendingRelease, release_in_background};
use crate::options::LockOptions;
use crate::store::{Fault, FaultStore, Faults, ReleaseRequest, Store, Verb};

const MILLISECOND: Duration = Duration::from_millis(1);
/// By then a waiter polls so rarely that a wakeup stands out.
const RESPONSE_DELAY: Duration = Duration::from_secs(4);

/// A custom store that sends no wakeups and does not keep a late success.
struct Basic {
    store: FaultStore<MemoryStore>,
    finishes_cancelled_requests: bool,
}

impl Store for Basic {
    crate::__forward_store!(store: info acquire renew release inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        match feature {
            Feature::RerunFailed => self.store.supports(Feature::RerunFailed),
            Feature::FinishCancelled => self.finishes_cancelled_requests,
            _ => matches!(feature, Feature::Keep | Feature::OncePer),
        }
    }
}

/// Returns a locker, its faults, and the locker of another process, which sees none.
fn lockers(finishes_cancelled_requests: bool) -> (Locker, Faults, Locker) {
    let store = FaultStore::new(store());
    let faults = store.faults();
    let other = Locker::simulated(store.inner().clone(), &SimMachine::new(2));
    (Locker::simulated(Basic { store, finishes_cancelled_requests }, &SimMachine::new(1)), faults, other)
}

async fn cancel_in_flight(locker: &Locker, keys: &[&str]) {
    assert!(!poll_once(Box::pin(locker.lock_many(keys.iter().copied()).acquire()).as_mut()).await);
}

/// Whether a waiter for `a` sends an attempt when the delayed response arrives.
async fn is_waiter_woken(locker: &Locker, faults: &Faults) -> bool {
    sleep(MILLISECOND).await;
    let mut waiter = Box::pin(locker.lock("a").wait(Wait::Forever).acquire());
    timeout(RESPONSE_DELAY.saturating_sub(2 * MILLISECOND), &mut waiter)
        .await
        .expect_err("another process holds it");
    let attempts = faults.calls(Verb::Acquire);
    timeout(3 * MILLISECOND, &mut waiter).await.expect_err("another process holds it");
    faults.calls(Verb::Acquire) > attempts
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_attempt_gets_a_release_only_if_it_may_have_been_granted() {
    for (fault, releases) in [(Fault::LateAnswer(SECOND), 1), (Fault::LoseAnswer, 1), (Fault::Refuse, 0)] {
        let (locker, faults, _) = lockers(true);
        faults.once(Verb::Acquire, fault);
        cancel_in_flight(&locker, &["a"]).await;
        sleep(10 * SECOND).await;
        assert_eq!(faults.calls(Verb::Release), releases, "{fault:?}");
        assert!(!is_key_held(&locker, "a").await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_attempt_at_a_busy_key_wakes_waiters_only_if_it_had_several_keys() {
    for (is_finished, delayed) in [(true, Verb::Acquire), (false, Verb::Release)] {
        for keys in [&["a"][..], &["a", "b"]] {
            let (locker, faults, other) = lockers(is_finished);
            let _holder = other.lock("a").await.expect("it is free");
            faults.once(delayed, Fault::LateAnswer(RESPONSE_DELAY));
            cancel_in_flight(&locker, keys).await;
            assert_eq!(is_waiter_woken(&locker, &faults).await, keys.len() > 1, "{is_finished}, {keys:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_release_of_a_lock_that_was_taken_over_wakes_waiters_but_is_not_logged_as_one() {
    let log = Log::default();
    let (locker, faults, other) = lockers(false);
    let _log = tracing::subscriber::set_default(log.clone());

    let guard = locker.lock("a").await.expect("it is free");
    other.force_release("a", guard.token()).await.expect("it is held");
    let _holder = other.lock("a").await.expect("it is free");
    guard.lost().await;
    faults.once(Verb::Release, Fault::LateAnswer(RESPONSE_DELAY));
    drop(guard);
    assert!(is_waiter_woken(&locker, &faults).await);
    assert!(!log.text().contains("message=lock released template"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn one_response_settles_a_stray_grant_that_has_no_window_to_reopen() {
    let (locker, faults, _) = lockers(false);
    let lease = Lease { once_per: Some(600 * SECOND), ..Lease::new("a", Owner::random(), 60 * SECOND) };
    let stray =
        PendingRelease::for_stray_grant([lease].into(), Locked::from_key("a"), locker.inner.env.now());
    release_in_background(&locker.inner, stray);
    sleep(60 * SECOND).await;
    assert_eq!(faults.calls(Verb::Release), 1);
}

#[tokio::test(start_paused = true)]
async fn a_lost_lock_gets_no_minimum_hold() {
    let (locker, faults, _) = lockers(false);
    let guard = locker.lock("a").expires(10 * SECOND).min_hold(600 * SECOND).await.expect("it is free");
    faults.always(Verb::Renew, Fault::Refuse);
    guard.lost().await;
    drop(guard);
    wait_until_free(&locker, "a").await;
}

#[tokio::test(start_paused = true)]
async fn a_retried_release_warns_if_the_success_has_missed_its_minimum_hold() {
    for (outage, is_forced, warns) in
        [(SECOND, false, false), (SECOND, true, true), (20 * SECOND, false, true)]
    {
        let log = Log::default();
        let (locker, faults, other) = lockers(false);
        let _log = tracing::subscriber::set_default(log.clone());

        let job = locker.lock("a").expires(10 * SECOND).min_hold(600 * SECOND).rerun_failed(true);
        let guard = job.await.expect("it is free");
        guard.mark_success();
        if is_forced {
            other.force_release("a", guard.token()).await.expect("it is held");
        }
        faults.always(Verb::Release, Fault::Refuse);
        drop(guard);
        sleep(outage).await;
        faults.heal();
        sleep(2 * SECOND).await;
        assert_eq!(log.text().contains("may run again"), warns, "{outage:?}, {is_forced}: {}", log.text());
    }
}

/// Fails every release with the error that its function returns.
struct Rejecting(MemoryStore, fn() -> StoreError);

impl Store for Rejecting {
    crate::__forward_store!(0: info acquire renew inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::FinishCancelled && self.0.supports(feature)
    }

    async fn release(&self, _: &ReleaseRequest) -> Result<Released, StoreError> {
        Err(self.1())
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_retries_cannot_cure_is_a_warning_once_for_each_template() {
    let outage: fn() -> StoreError = || StoreError::refused("no connection");
    let denial: fn() -> StoreError = || StoreError::refused("no permission").lasting();

    for (error, warnings) in [(outage, 0), (denial, 2)] {
        let log = Log::default();
        let _log = tracing::subscriber::set_default(log.clone());
        let locker = Locker::simulated(Rejecting(store(), error), &SimMachine::new(1));

        for (template, key) in [("order:{id}", "order:1"), ("order:{id}", "order:2"), ("cart:{id}", "cart:1")]
        {
            let keys = vec![Locked::new(template, key)];
            drop(locker.acquire(keys, LockOptions::default(), caller_location()).await.expect("it is free"));
        }
        sleep(120 * SECOND).await;

        let text = log.text();
        let rejected: Vec<_> = text.lines().filter(|line| line.contains("rejected a release")).collect();
        assert_eq!(rejected.len(), warnings, "{text}");
        assert!(
            rejected.iter().all(|line| line.contains("WARN") && line.contains("no permission")),
            "{text}"
        );
        assert!(text.contains("release failed, retrying"), "{text}");
    }
}
