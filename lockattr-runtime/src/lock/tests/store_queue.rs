//! The store's queue: several processes get a key in order, without polling for it.

use super::*;
use crate::lease::{Owner, Waiting};
use crate::store::{Fault, FaultStore, Store as _, StoreExt as _, Verb, Wake};
use crate::{Guard, LockBuilder};

type Store = FaultStore<MemoryStore>;
type Waiter = tokio::task::JoinHandle<Result<Guard, LockError>>;

/// Lockers that simulate separate processes, each with a store wrapper that counts its requests.
fn processes<const N: usize>() -> [(Locker, Store); N] {
    let store = store();
    std::array::from_fn(|number| {
        let store = FaultStore::new(store.clone());
        (Locker::simulated(store.clone(), &SimMachine::new(number as u64)), store)
    })
}

fn waiting_request(locker: &Locker) -> LockBuilder {
    locker.lock("k").wait(Wait::Forever)
}

/// Spawns a waiter, and returns once it is in the store's queue.
async fn spawn_queued_waiter(locker: &Locker) -> Waiter {
    let waiter = tokio::spawn(waiting_request(locker).acquire());
    tokio::time::sleep(SECOND / 1_000).await;
    waiter
}

async fn await_guard(waiter: Waiter) -> Guard {
    waiter.await.expect("no panic").expect("it waits")
}

#[tokio::test(start_paused = true)]
async fn queued_processes_acquire_in_order_with_one_acquire_and_one_release_each() {
    let lockers = processes::<4>();
    let mut guard = lockers[0].0.lock("k").acquire().await.expect("it is free");
    let mut waiters = Vec::new();
    for (locker, _) in &lockers[1..] {
        waiters.push(spawn_queued_waiter(locker).await);
    }
    let started = tokio::time::Instant::now();
    for waiter in waiters {
        let before = guard.token();
        guard.release().await.expect("it was ours");
        guard = await_guard(waiter).await;
        assert!(guard.is_held() && guard.token() > before);
    }
    assert!(started.elapsed() < SECOND / 1_000, "{:?}", started.elapsed());
    guard.release().await.expect("it was ours");
    for (_, store) in &lockers {
        assert_eq!((store.faults().calls(Verb::Acquire), store.faults().calls(Verb::Release)), (1, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_queued_waiter_polls_once_a_second() {
    let [(holder, _), (locker, store)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    let waiter = spawn_queued_waiter(&locker).await;
    tokio::time::sleep(30 * SECOND).await;
    let calls = store.faults().calls(Verb::Acquire);
    assert!((25..=45).contains(&calls), "{calls}");
    guard.release().await.expect("it was ours");
    await_guard(waiter).await.release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_gives_up_leaves_the_queue() {
    let [(holder, _), (one, _), (two, _)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    let gone = spawn_queued_waiter(&one).await;
    let busy = one.lock("k").wait(SECOND).acquire();
    let waiter = spawn_queued_waiter(&two).await;
    gone.abort();
    assert!(busy.await.expect_err("it is held").is_busy());
    guard.release().await.expect("it was ours");
    let started = tokio::time::Instant::now();
    await_guard(waiter).await.release().await.expect("it was ours");
    assert!(started.elapsed() < SECOND / 100, "{:?}", started.elapsed());
    assert!(!is_key_held(&holder, "k").await);
}

#[tokio::test(start_paused = true)]
async fn a_queue_grant_for_a_cancelled_waiter_is_released_at_once() {
    let [(holder, _), (locker, store)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    // The waiter's request arrives once more after it has given up, and puts it into the queue again.
    store.faults().once(Verb::Acquire, Fault::Repeat(2 * SECOND));
    let gone = spawn_queued_waiter(&locker).await;
    tokio::time::sleep(SECOND / 10).await;
    gone.abort();
    tokio::time::sleep(3 * SECOND).await;
    guard.release().await.expect("it was ours");
    tokio::time::sleep(SECOND / 100).await;
    assert!(!is_key_held(&holder, "k").await);
    assert_eq!(store.faults().calls(Verb::Release), 2);
}

#[tokio::test(start_paused = true)]
async fn a_queue_grant_for_an_unpolled_waiter_passes_to_the_next() {
    let [(holder, _), (one, _), (two, _)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    let mut unpolled = Box::pin(waiting_request(&one).acquire());
    for _ in 0..5 {
        let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
        assert!(unpolled.as_mut().poll(cx).is_pending());
        tokio::task::yield_now().await;
    }
    let waiter = spawn_queued_waiter(&two).await;
    let started = tokio::time::Instant::now();
    guard.release().await.expect("it was ours");
    let guard = await_guard(waiter).await;
    assert!(started.elapsed() < SECOND / 10, "{:?}", started.elapsed());
    let late = tokio::spawn(unpolled);
    tokio::time::sleep(SECOND).await;
    guard.release().await.expect("it was ours");
    await_guard(late).await.release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn a_nearly_expired_queue_grant_is_confirmed_with_another_request() {
    let [(holder, _), (locker, store)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    let waiter = tokio::spawn(waiting_request(&locker).expires(SECOND).acquire());
    // The lease would count from the last request, and less than half of it is left.
    tokio::time::sleep(SECOND * 7 / 10).await;
    let before = store.faults().calls(Verb::Acquire);
    guard.release().await.expect("it was ours");
    let guard = await_guard(waiter).await;
    assert_eq!(store.faults().calls(Verb::Acquire), before + 1);
    assert!(guard.remaining() > SECOND / 2);
    guard.release().await.expect("it was ours");
}

#[tokio::test(start_paused = true)]
async fn dropping_a_waiter_releases_its_pending_queue_grant() {
    let [(holder, _), (locker, store)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    let mut waiter = Box::pin(waiting_request(&locker).acquire());
    let mut poll = async || {
        for _ in 0..5 {
            let cx = &mut std::task::Context::from_waker(std::task::Waker::noop());
            assert!(waiter.as_mut().poll(cx).is_pending());
            tokio::time::sleep(SECOND / 1_000).await;
        }
    };
    poll().await;
    // The next response says that the waiter is not queued, but its old entry still exists.
    store.faults().hide(Feature::Queue);
    tokio::time::sleep(SECOND).await;
    poll().await;
    guard.release().await.expect("it was ours");
    tokio::time::sleep(SECOND / 1_000).await;
    assert!(is_key_held(&holder, "k").await);
    drop(waiter);
    tokio::time::sleep(SECOND / 1_000).await;
    assert!(!is_key_held(&holder, "k").await);
}

/// Tasks of one process that hold the lock for 1 ms each, one after the other.
async fn spawn_short_holders(locker: &Locker, count: usize) -> Vec<Waiter> {
    let mut waiters = Vec::new();
    for _ in 0..count {
        let locker = locker.clone();
        waiters.push(tokio::spawn(async move {
            let guard = waiting_request(&locker).acquire().await?;
            tokio::time::sleep(SECOND / 1_000).await;
            guard.release().await?;
            waiting_request(&locker).acquire().await
        }));
        tokio::task::yield_now().await;
    }
    waiters
}

#[tokio::test(start_paused = true)]
async fn handoffs_keep_a_lease_in_its_process_until_another_process_waits() {
    let [(locker, store), (other, _)] = processes();
    // After it starts to listen, the locker assumes for a moment that others may wait.
    drop(spawn_queued_waiter(&locker).await);
    tokio::time::sleep(3 * SECOND).await;

    let work = async |count: usize| {
        let before = store.faults().calls(Verb::Release);
        for waiter in spawn_short_holders(&locker, count).await {
            tokio::spawn(async move { await_guard(waiter).await.release().await });
        }
        tokio::time::sleep(SECOND).await;
        store.faults().calls(Verb::Release) - before
    };

    let alone = work(60).await;
    assert!(alone <= 4, "{alone}");

    let waited = tokio::spawn(async move {
        let mut longest = Duration::ZERO;
        for _ in 0..10 {
            let started = tokio::time::Instant::now();
            await_guard(tokio::spawn(waiting_request(&other).acquire()))
                .await
                .release()
                .await
                .expect("it was ours");
            longest = longest.max(started.elapsed());
        }
        longest
    });

    work(200).await;
    let longest = waited.await.expect("no panic");
    assert!(longest < SECOND / 50, "{longest:?}");
}

/// Such a waiter polls without joining the queue, so it may not be notified of remote waiters.
#[tokio::test(start_paused = true)]
async fn a_waiter_that_missed_two_queue_grants_does_not_hand_off() {
    let [(holder, _), (locker, _)] = processes();
    let guard = holder.lock("k").acquire().await.expect("it is free");
    let mut slow = Box::pin(waiting_request(&locker).acquire());
    for _ in 0..3 {
        assert!(!poll_once(slow.as_mut()).await);
    }
    let behind = spawn_queued_waiter(&locker).await;
    guard.release().await.expect("it was ours");
    tokio::time::sleep(SECOND).await;
    let guard = holder.lock("k").acquire().await.expect("the offer has expired");
    for _ in 0..3 {
        assert!(!poll_once(slow.as_mut()).await);
    }
    guard.release().await.expect("it was ours");
    tokio::time::sleep(SECOND).await;
    let guard = slow.await.expect("it is free");
    assert_eq!(guard.hold().leases[0].tokens, 1);
    guard.release().await.expect("it was ours");
    drop(await_guard(behind).await);
}

/// Such a call may never retry, so the queue need not be suspended to give it a chance at the key.
#[tokio::test(start_paused = true)]
async fn a_multi_key_attempt_without_a_wait_does_not_suspend_the_queue() {
    let store = store();
    let lease = |key: &str| Lease::new(key, Owner::random(), 60 * SECOND);
    let holder = lease("a");
    let next = lease("a");
    let mut watch = store.watch().expect("it has a queue");

    assert!(matches!(store.acquire_one(&holder).await, Ok(Acquired::Granted { .. })));
    let waiting = Waiting::new(watch.number(), Moment::from_nanos(1), 60 * SECOND);
    assert!(matches!(store.join(&next, waiting).await, Ok(Acquired::Taken { queued: true, .. })));
    store.acquire_many(&[lease("a"), lease("b")]).await.expect("the store answers");
    store.release_one(&holder, None).await.expect("the store answers");
    let granted = async {
        while !matches!(watch.next().await, Some(Wake::Granted(turn)) if turn.owner == next.owner) {}
    };
    tokio::time::timeout(SECOND, granted).await.expect("the queue grants the key");
}

/// Polls `call` only every `period`, as a stalling runtime does.
async fn poll_every<F: Future>(period: Duration, call: F) -> F::Output {
    let mut call = std::pin::pin!(call);
    loop {
        let poll = call.as_mut().poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
        if let std::task::Poll::Ready(output) = poll {
            return output;
        }
        tokio::time::sleep(period).await;
    }
}

/// Holds the key in turns of 30 ms, and never leaves it free if another process does the same.
async fn take_turns(locker: Locker, turns: usize) {
    for _ in 0..turns {
        let guard = waiting_request(&locker).acquire().await.expect("it waits");
        tokio::time::sleep(SECOND * 3 / 100).await;
        guard.release().await.expect("it was ours");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalling_process_gets_its_turns_from_the_queue() {
    let [(one, _), (two, _), (slow, _)] = processes();
    let _others = [one, two].map(|locker| tokio::spawn(take_turns(locker, usize::MAX)));
    for _ in 0..20 {
        tokio::time::sleep(SECOND / 100).await;
        let guard =
            poll_every(SECOND / 5, slow.lock("k").wait(SECOND).acquire()).await.expect("its turn came");
        guard.release().await.expect("it was ours");
    }
}

#[tokio::test(start_paused = true)]
async fn rarely_polled_calls_of_one_process_miss_one_long_offer_between_them() {
    let [(one, _), (two, _), (slow, _)] = processes();
    let started = tokio::time::Instant::now();
    let others = [one, two].map(|locker| tokio::spawn(take_turns(locker, 500)));
    tokio::time::sleep(SECOND / 100).await;
    for _ in 0..10 {
        tokio::spawn(poll_every(SECOND, slow.lock("k").wait(3 * SECOND).acquire()));
    }
    // Each of these finds the local queue empty.
    for _ in 0..5 {
        poll_every(SECOND, slow.lock("k").wait(3 * SECOND).acquire()).await.ok();
    }
    for other in others {
        other.await.expect("no panic");
    }
    // The work, each call's short offer, and one long offer.
    let limit = 30 * SECOND + 15 * SECOND / 50 + SECOND / 4;
    assert!(started.elapsed() <= limit, "{:?}", started.elapsed());
}
