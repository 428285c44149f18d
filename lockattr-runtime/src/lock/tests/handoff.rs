//! Handoff between local tasks: the requests that it saves, and its limits.

use super::*;
use crate::store::{FaultStore, Verb};
use crate::{Guard, Held, LockBuilder};

type Waiter = tokio::task::JoinHandle<Result<Guard, LockError>>;

/// A locker on a store that does not report remote waiters.
fn counted() -> (Locker, FaultStore<MemoryStore>) {
    let store = FaultStore::new(store());
    store.faults().hide(Feature::Queue);
    (Locker::simulated(store.clone(), &SimMachine::new(1)), store)
}

/// How many acquire and release requests the store has received.
fn calls(store: &FaultStore<MemoryStore>) -> (usize, usize) {
    (store.faults().calls(Verb::Acquire), store.faults().calls(Verb::Release))
}

fn waiting(locker: &Locker) -> LockBuilder {
    locker.lock("k").wait(Wait::Forever)
}

/// Returns a guard whose lease has a block of tokens, because the requests `behind` were queued when it was acquired.
async fn with_block(locker: &Locker, behind: Vec<LockBuilder>) -> (Guard, Vec<Waiter>) {
    let first = locker.lock("k").acquire().await.expect("it is free");
    let head = tokio::spawn(waiting(locker).acquire());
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
async fn sections_that_wait_in_one_process_cost_the_store_one_lease() {
    let (locker, store) = counted();
    let (guard, waiters) = with_block(&locker, vec![waiting(&locker); 20]).await;
    let before = calls(&store);
    let (mut tokens, mut last) = (vec![guard.token()], guard);
    for waiter in waiters {
        last.release().await.expect("it was ours");
        last = waiter.await.expect("no panic").expect("it waits");
        assert!(last.is_held());
        tokens.push(last.token());
    }
    assert_eq!(calls(&store), before);
    last.release().await.expect("it was ours");
    assert_eq!(calls(&store), (before.0, before.1 + 1));
    assert!(tokens.len() == 21 && tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
    assert!(!is_taken(&locker, "k").await);
    let next = locker.lock("k").acquire().await.expect("it is free").token();
    assert!(next > tokens[20]);
}

#[tokio::test(start_paused = true)]
async fn a_lease_goes_back_to_the_store_after_five_milliseconds() {
    let (locker, store) = counted();
    let (mut guard, waiters) = with_block(&locker, vec![waiting(&locker); 12]).await;
    let before = calls(&store);
    for waiter in waiters {
        tokio::time::sleep(Duration::from_millis(2)).await;
        guard.release().await.expect("it was ours");
        guard = waiter.await.expect("no panic").expect("it waits");
    }
    // Each task holds the lock for 2 ms: the third one still begins in time, and the fourth does not.
    let (_, released) = calls(&store);
    assert!((3..=5).contains(&(released - before.1)), "{}", released - before.1);
}

#[tokio::test(start_paused = true)]
async fn it_passes_only_to_a_request_of_the_same_kind() {
    let kinds: [fn(LockBuilder) -> LockBuilder; 5] = [
        |lock| lock.expires(7 * SECOND),
        |lock| lock.renew(false),
        |lock| lock.min_hold(SECOND / 1_000),
        |lock| lock.once_per(SECOND / 1_000),
        |lock| lock,
    ];
    for (index, kind) in kinds.into_iter().enumerate() {
        let (locker, store) = counted();
        let (guard, mut waiters) = with_block(&locker, vec![kind(waiting(&locker))]).await;
        let before = calls(&store);
        guard.release().await.expect("it was ours");
        let same = index == kinds.len() - 1;
        assert_eq!(calls(&store).1 - before.1, usize::from(!same), "kind {index}");
        let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
        guard.release().await.expect("it was ours");
    }
}

#[tokio::test(start_paused = true)]
async fn the_section_before_says_that_it_is_over() {
    let (locker, _) = counted();
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker)]).await;
    let before: Held = guard.held();
    guard.release().await.expect("it was ours");
    assert!(!before.is_held() && before.remaining().is_zero());
    let error = before.check().expect_err("it was given back");
    assert!(matches!(error, LockError::Lost { cause: LossCause::GivenBack, .. }), "{error}");
    let after = waiters.remove(0).await.expect("no panic").expect("it waits");
    assert!(after.is_held() && !before.is_held());
}

#[tokio::test(start_paused = true)]
async fn a_section_that_took_it_over_is_renewed_and_learns_of_a_loss() {
    let (locker, store) = counted();
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker).expires(60 * SECOND)]).await;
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
async fn a_longest_hold_counts_from_the_section_s_own_start() {
    let (locker, _) = counted();
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker).max_hold(100 * SECOND)]).await;
    guard.release().await.expect("it was ours");
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    tokio::time::sleep(99 * SECOND).await;
    assert!(guard.is_held());
    tokio::time::sleep(2 * SECOND).await;
    assert!(matches!(guard.check(), Err(LockError::Lost { cause: LossCause::MaxHold, .. })));
}

#[tokio::test(start_paused = true)]
async fn what_was_passed_to_a_waiter_that_goes_away_goes_to_the_next() {
    let (locker, store) = counted();
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker); 2]).await;
    let released = calls(&store).1;
    // The lease passes to the first of the two waiters, which is gone before it is polled.
    drop(guard);
    assert_eq!(calls(&store).1, released);
    waiters.remove(0).abort();
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    assert_eq!(calls(&store).1, released);
    guard.release().await.expect("it was ours");
    assert!(!is_taken(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn what_was_passed_to_the_last_waiter_is_given_back_if_that_goes_away() {
    let (locker, store) = counted();
    let (guard, waiters) = with_block(&locker, vec![waiting(&locker)]).await;
    let released = calls(&store).1;
    drop(guard);
    waiters.iter().for_each(Waiter::abort);
    let started = tokio::time::Instant::now();
    settled(&locker, "k").await;
    assert!(started.elapsed() < SECOND / 100, "{:?}", started.elapsed());
    assert_eq!(calls(&store).1, released + 1);
}

#[tokio::test(start_paused = true)]
async fn what_was_passed_to_a_waiter_that_nobody_polls_goes_to_others() {
    let (locker, store) = counted();
    let stranger = Locker::simulated(store.clone(), &SimMachine::new(2));
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker)]).await;
    let mut unpolled = Box::pin(waiting(&locker).acquire());
    let waits = unpolled.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
    assert!(waits.is_pending());
    // The unpolled waiter is next after this, and does not know it.
    waiters.remove(0).abort();
    tokio::task::yield_now().await;
    let released = calls(&store).1;
    guard.release().await.expect("it was ours");
    assert_eq!(calls(&store).1, released);
    let started = tokio::time::Instant::now();
    let other = stranger.lock("k").wait(10 * SECOND).acquire().await.expect("it is given back soon");
    assert!(started.elapsed() < SECOND / 2, "{:?}", started.elapsed());
    other.release().await.expect("it was ours");
    drop(unpolled);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_lets_nothing_pass_and_leaves_nothing_behind() {
    let (locker, _) = counted();
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker)]).await;
    // The lease passes to the waiter, which is not polled before the shutdown.
    drop(guard);
    let still_held = locker.shutdown(SECOND).await;
    assert!(still_held.is_empty());
    let error = waiters.remove(0).await.expect("no panic").expect_err("it is shut down");
    assert!(matches!(error, LockError::ShuttingDown { .. }), "{error}");
    assert!(!is_taken(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_a_transaction_rests_on_does_not_pass_on() {
    let (locker, store) = counted();
    let (guard, mut waiters) = with_block(&locker, vec![waiting(&locker)]).await;
    let released = calls(&store).1;
    guard.hold().pinned.store(true, Ordering::Release);
    guard.release().await.expect("it was ours");
    assert_eq!(calls(&store).1, released + 1);
    waiters.remove(0).await.expect("no panic").expect("it waits").release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_its_next_section_leaves_goes_back_if_the_one_behind_wants_another() {
    let (locker, store) = counted();
    let (guard, mut waiters) =
        with_block(&locker, vec![waiting(&locker), waiting(&locker).min_hold(SECOND)]).await;
    let before = calls(&store);
    guard.release().await.expect("it was ours");
    assert_eq!(calls(&store), before, "it is left for the first");
    waiters.remove(0).abort();
    let guard = waiters.remove(0).await.expect("no panic").expect("it waits");
    let after = calls(&store);
    assert!(after.0 > before.0 && after.1 == before.1 + 1, "{before:?} became {after:?}");
    guard.release().await.expect("it was ours");
    assert!(is_taken(&locker, "k").await, "the minimum hold counts from its own grant");
}
