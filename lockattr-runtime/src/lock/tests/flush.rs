//! Waiting for background releases.

use tokio::time::{Instant, sleep};

use super::*;
use crate::store::{Fault, Verb};

#[tokio::test(start_paused = true)]
async fn every_kind_of_dropped_call_is_released_and_the_locker_stays_usable() {
    for kind in 0..5 {
        let (locker, store) = faulty_locker();
        store.faults().always(Verb::Release, Fault::LateRequest(SECOND / 2));
        let request = kinds(&locker)[kind].clone().on_cancel(crate::OnCancel::Release);
        cancel_after(SECOND, request.run(async |_| std::future::pending::<()>().await)).await;
        assert!(is_key_held(&locker, "k").await);

        locker.flush().await;
        assert!(!is_key_held(&locker, "k").await);
        assert!(locker.lock("k").acquire().await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn the_grant_to_a_cancelled_attempt_is_released() {
    let (locker, store) = faulty_locker();
    store.faults().once(Verb::Acquire, Fault::LateAnswer(SECOND));
    cancel_after(SECOND / 2, locker.lock("k").acquire()).await;
    assert!(is_key_held(&locker, "k").await);

    locker.flush().await;
    assert!(!is_key_held(&locker, "k").await);
}

#[tokio::test(start_paused = true)]
async fn holders_and_waiters_are_not_awaited() {
    let (locker, _) = locker();
    let guard = locker.lock("k").acquire().await.expect("it is free");
    let waiter = tokio::spawn(locker.lock("k").wait(Wait::Forever).acquire());
    sleep(SECOND).await;

    let started = Instant::now();
    locker.flush().await;
    assert_eq!(started.elapsed(), Duration::ZERO);

    drop(guard);
    assert!(waiter.await.expect("no panic").is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_later_release_is_not_awaited_and_a_stuck_one_only_briefly() {
    let (locker, store) = faulty_locker();
    let first = locker.lock("a").acquire().await;
    let second = locker.lock("b").acquire().await;
    store.faults().once(Verb::Release, Fault::LateRequest(SECOND));
    store.faults().always(Verb::Release, Fault::Hang);
    drop(first);

    let started = Instant::now();
    tokio::join!(biased; locker.flush(), async { drop(second) });
    assert!((SECOND..SECOND * 11 / 10).contains(&started.elapsed()), "{:?}", started.elapsed());

    let started = Instant::now();
    locker.flush().await;
    assert!((2 * SECOND..SECOND * 21 / 10).contains(&started.elapsed()), "{:?}", started.elapsed());
}
