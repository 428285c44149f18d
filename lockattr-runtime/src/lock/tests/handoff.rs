//! Handoff between local tasks: the requests that it saves, and its limits.

use super::*;
use crate::store::{Store as _, Verb};
use crate::{Guard, Held, LockBuilder};

type Waiter = tokio::task::JoinHandle<Result<Guard, LockError>>;

/// How many acquire and release requests the store has received.
fn acquire_and_release_counts(store: &FaultStore<MemoryStore>) -> (usize, usize) {
    (store.faults().calls(Verb::Acquire), store.faults().calls(Verb::Release))
}

fn waiting_request(locker: &Locker) -> LockBuilder {
    locker.lock("k").wait(Wait::Forever)
}

/// Returns a guard whose lease has a block of tokens, because the requests `behind` were queued when it was acquired.
async fn guard_with_token_block(locker: &Locker, behind: Vec<LockBuilder>) -> (Guard, Vec<Waiter>) {
    let first = locker.lock("k").acquire().await.expect("it is free");
    let head = tokio::spawn(waiting_request(locker).acquire());
    tokio::task::yield_now().await;
    let behind: Vec<Waiter> = behind.into_iter().map(|lock| tokio::spawn(lock.acquire())).collect();
    // The front waiter retries, and by then sees the waiters behind it.
    tokio::time::sleep(SECOND).await;
    first.release().await.expect("it was ours");
    let guard = head.await.expect("no panic").expect("it waits");
    tokio::task::yield_now().await;
    (guard, behind)
}

#[tokio::test(start_paused = true)]
async fn local_waiters_share_one_lease_without_store_requests() {
    let (locker, store) = locker_without(Feature::Queue);
    let (guard, waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker); 20]).await;
    let before = acquire_and_release_counts(&store);

    let mut tokens = vec![guard.token()];
    let mut last = guard;
    for waiter in waiters {
        last.release().await.expect("it was ours");
        last = waiter.await.expect("no panic").expect("it waits");
        assert!(last.is_held());
        tokens.push(last.token());
    }
    assert_eq!(acquire_and_release_counts(&store), before);

    last.release().await.expect("it was ours");
    assert_eq!(acquire_and_release_counts(&store), (before.0, before.1 + 1));
    assert!(tokens.len() == 21 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert!(!is_key_held(&locker, "k").await);
    let next = locker.lock("k").acquire().await.expect("it is free").token();
    assert!(next > tokens[20]);
}

#[tokio::test(start_paused = true)]
async fn handoffs_stop_after_five_milliseconds() {
    let (locker, store) = locker_without(Feature::Queue);
    let (mut guard, waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker); 12]).await;
    let before = acquire_and_release_counts(&store);
    for waiter in waiters {
        tokio::time::sleep(Duration::from_millis(2)).await;
        guard.release().await.expect("it was ours");
        guard = waiter.await.expect("no panic").expect("it waits");
    }
    // Each task holds the lock for 2 ms: the third one still begins in time, and the fourth does not.
    let (_, released) = acquire_and_release_counts(&store);
    assert!((3..=5).contains(&(released - before.1)), "{}", released - before.1);
}

#[tokio::test(start_paused = true)]
async fn handoff_requires_compatible_options() {
    let kinds: [fn(LockBuilder) -> LockBuilder; 5] = [
        |lock| lock.expires(7 * SECOND),
        |lock| lock.renew(false),
        |lock| lock.min_hold(SECOND / 1_000),
        |lock| lock.once_per(SECOND / 1_000),
        |lock| lock,
    ];
    for (index, kind) in kinds.into_iter().enumerate() {
        let (locker, store) = locker_without(Feature::Queue);
        let (guard, mut waiters) =
            guard_with_token_block(&locker, vec![kind(waiting_request(&locker))]).await;
        let before = acquire_and_release_counts(&store);
        guard.release().await.expect("it was ours");
        let same = index == kinds.len() - 1;
        assert_eq!(acquire_and_release_counts(&store).1 - before.1, usize::from(!same), "kind {index}");
        let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
        guard.release().await.expect("it was ours");
    }
}

#[tokio::test(start_paused = true)]
async fn the_previous_holder_sees_its_lock_as_released_after_a_handoff() {
    let (locker, _) = locker_without(Feature::Queue);
    let (guard, mut waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker)]).await;
    let before: Held = guard.held();
    guard.release().await.expect("it was ours");
    assert!(!before.is_held() && before.remaining().is_zero());
    let error = before.check().expect_err("it was given back");
    assert!(matches!(error, LockError::Lost { cause: LossCause::GivenBack, .. }), "{error}");
    let after = waiters.remove(0).await.expect("no panic").expect("it waits");
    assert!(after.is_held() && !before.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_handed_off_lease_is_renewed_and_its_loss_is_detected() {
    let (locker, store) = locker_without(Feature::Queue);
    let (guard, mut waiters) =
        guard_with_token_block(&locker, vec![waiting_request(&locker).expires(60 * SECOND)]).await;
    let last = locker.inspect("k").await.expect("it answers").expect("there is one").token;
    guard.release().await.expect("it was ours");
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    let renewed = store.faults().calls(Verb::Renew);
    tokio::time::sleep(600 * SECOND).await;
    assert!(guard.is_held() && store.faults().calls(Verb::Renew) - renewed >= 20);
    assert_eq!(locker.force_release("k", last).await.expect("it answers"), Forced::Released);
    tokio::time::sleep(30 * SECOND).await;
    assert!(matches!(guard.check(), Err(LockError::Lost { cause: LossCause::NotOurs, .. })));
    assert!(guard.release().await.expect_err("it was lost").is_lost());
}

#[tokio::test(start_paused = true)]
async fn max_hold_counts_from_the_handoff() {
    let (locker, _) = locker_without(Feature::Queue);
    let (guard, mut waiters) =
        guard_with_token_block(&locker, vec![waiting_request(&locker).max_hold(100 * SECOND)]).await;
    guard.release().await.expect("it was ours");
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    tokio::time::sleep(99 * SECOND).await;
    assert!(guard.is_held());
    tokio::time::sleep(2 * SECOND).await;
    assert!(matches!(guard.check(), Err(LockError::Lost { cause: LossCause::MaxHold, .. })));
}

#[tokio::test(start_paused = true)]
async fn a_handoff_to_a_cancelled_waiter_passes_to_the_next() {
    let (locker, store) = locker_without(Feature::Queue);
    let (guard, mut waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker); 2]).await;
    let released = acquire_and_release_counts(&store).1;
    // The lease passes to the first of the two waiters, which is gone before it is polled.
    drop(guard);
    assert_eq!(acquire_and_release_counts(&store).1, released);
    waiters.remove(0).abort();
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    assert_eq!(acquire_and_release_counts(&store).1, released);
    guard.release().await.expect("it was ours");
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_handoff_to_a_cancelled_last_waiter_is_released() {
    let (locker, store) = locker_without(Feature::Queue);
    let (guard, waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker)]).await;
    let released = acquire_and_release_counts(&store).1;
    drop(guard);
    waiters.iter().for_each(Waiter::abort);
    let started = tokio::time::Instant::now();
    wait_until_free(&locker, "k").await;
    assert!(started.elapsed() < SECOND / 100, "{:?}", started.elapsed());
    assert_eq!(acquire_and_release_counts(&store).1, released + 1);
}

#[tokio::test(start_paused = true)]
async fn a_handoff_to_an_unpolled_waiter_is_released_for_other_processes() {
    let (locker, store) = locker_without(Feature::Queue);
    let stranger = Locker::simulated(store.clone(), &SimMachine::new(2));
    let (guard, mut waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker)]).await;
    let mut unpolled = Box::pin(waiting_request(&locker).acquire());
    let waits = unpolled.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
    assert!(waits.is_pending());
    // The unpolled waiter is next after this, and does not know it.
    waiters.remove(0).abort();
    tokio::task::yield_now().await;
    let released = acquire_and_release_counts(&store).1;
    guard.release().await.expect("it was ours");
    assert_eq!(acquire_and_release_counts(&store).1, released);
    let started = tokio::time::Instant::now();
    let other = stranger.lock("k").wait(10 * SECOND).acquire().await.expect("it is given back soon");
    assert!(started.elapsed() < SECOND / 2, "{:?}", started.elapsed());
    other.release().await.expect("it was ours");
    drop(unpolled);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_releases_a_pending_handoff() {
    let (locker, _) = locker_without(Feature::Queue);
    let (guard, mut waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker)]).await;
    // The lease passes to the waiter, which is not polled before the shutdown.
    drop(guard);
    let still_held = locker.shutdown(SECOND).await;
    assert!(still_held.is_empty());
    let error = waiters.remove(0).await.expect("no panic").expect_err("it is shut down");
    assert!(matches!(error, LockError::ShuttingDown { .. }), "{error}");
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_pinned_lease_is_not_handed_off() {
    let (locker, store) = locker_without(Feature::Queue);
    let (guard, mut waiters) = guard_with_token_block(&locker, vec![waiting_request(&locker)]).await;
    let released = acquire_and_release_counts(&store).1;
    guard.hold().pins.may_exist.store(true, Ordering::Release);
    guard.release().await.expect("it was ours");
    assert_eq!(acquire_and_release_counts(&store).1, released + 1);
    waiters.remove(0).await.expect("no panic").expect("it waits").release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn an_abandoned_handoff_is_released_if_the_next_waiter_is_incompatible() {
    let (locker, store) = locker_without(Feature::Queue);
    let (guard, mut waiters) = guard_with_token_block(
        &locker,
        vec![waiting_request(&locker), waiting_request(&locker).min_hold(SECOND)],
    )
    .await;
    let before = acquire_and_release_counts(&store);
    guard.release().await.expect("it was ours");
    assert_eq!(acquire_and_release_counts(&store), before, "it is left for the first");
    waiters.remove(0).abort();
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    let after = acquire_and_release_counts(&store);
    assert!(after.0 > before.0 && after.1 == before.1 + 1, "{before:?} became {after:?}");
    guard.release().await.expect("it was ours");
    assert!(is_key_held(&locker, "k").await, "the minimum hold counts from its own grant");
}

/// Like [`guard_with_token_block`], on a store with a queue. There, the first waiter has requested its one token before the
/// others arrive.
async fn queued_guard_with_token_block(locker: &Locker, behind: usize) -> (Guard, Vec<Waiter>) {
    let (first, mut waiters) =
        guard_with_token_block(locker, vec![waiting_request(locker); behind + 1]).await;
    // The next block then starts at the store's clock.
    tokio::time::sleep(Duration::from_millis(1)).await;
    first.release().await.expect("it was ours");
    (waiters.remove(0).await.expect("no panic").expect("it waits"), waiters)
}

#[tokio::test(start_paused = true)]
async fn only_a_recent_grant_is_handed_off() {
    let (locker, _) = locker();
    let (mut guard, waiters) = queued_guard_with_token_block(&locker, 2).await;
    for (waiter, is_handed_off) in waiters.into_iter().zip([true, false]) {
        tokio::time::sleep(Duration::from_millis(60)).await;
        let token = guard.token().get();
        guard.release().await.expect("it was ours");
        guard = waiter.await.expect("no panic").expect("it waits");
        assert_eq!(guard.token().get() == token + 1, is_handed_off);
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_deletion_a_token_inside_our_block_is_another_holders() {
    let (locker, store) = faulty_locker();
    let (mut guard, waiters) = queued_guard_with_token_block(&locker, 5).await;
    waiters.iter().for_each(Waiter::abort);
    let last = locker.inspect("k").await.expect("the store responds").expect("it is held").token;
    locker.force_release("k", last).await.expect("it is held");
    assert_eq!(store.collect(Duration::ZERO, 10).await.expect("the store responds"), 1);

    let intruder = Locker::simulated(store, &SimMachine::new(2)).lock("k").await.expect("it is free");
    assert!(intruder.token() < last);
    tokio::time::sleep(SECOND).await;
    assert!(Box::pin(guard.release_after_body()).await.exclusion.is_err());
}
