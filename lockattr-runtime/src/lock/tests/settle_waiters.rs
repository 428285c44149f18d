//! Calls that find a key settling.

use std::future::{pending, poll_fn};

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::LockBuilder;
use crate::store::{Fault, Verb};

const MILLI: Duration = Duration::from_millis(1);

/// Leaves the keys of `request` settling for three seconds.
async fn cut_off(request: LockBuilder) {
    cancel_after(SECOND, request.run(async |_| pending::<()>().await)).await;
}

fn two_lockers() -> ([Locker; 2], FaultStore<MemoryStore>) {
    let store = FaultStore::new(store());
    ([1, 2].map(|seed| Locker::simulated(store.clone(), &SimMachine::new(seed))), store)
}

#[tokio::test(start_paused = true)]
async fn a_call_of_any_locker_waits_beyond_its_wait() {
    for (retry_on, wait) in [(0, 0), (0, 1), (1, 0), (1, 1)] {
        for kind in 0..4 {
            let (lockers, _) = two_lockers();
            let requests = lockers.each_ref().map(|locker| {
                let plain = locker.lock("k");
                [locker.lock_many(["j", "k"]), plain.clone().permits(1), plain.clone().read(true), plain]
                    [kind]
                    .clone()
            });
            cut_off(requests[0].clone().read(false)).await;
            // Another locker learns of it from the store.
            sleep(MILLI * u32::from(retry_on == 1)).await;
            let started = Instant::now();
            requests[retry_on].clone().wait(wait * SECOND).run(async |_| ()).await.expect("it waits");
            assert!(started.elapsed().abs_diff(3 * SECOND) < 30 * MILLI, "{kind}: {:?}", started.elapsed());
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_as_many_calls_wait_as_the_key_admits() {
    for permits in [None, Some(2)] {
        let (locker, _) = locker();
        let request = permits.map_or_else(|| locker.lock("k"), |permits| locker.lock("k").permits(permits));
        let admitted = permits.unwrap_or(1);
        join_all((0..admitted).map(|_| cut_off(request.clone()))).await;
        let started = Instant::now();
        let calls = (0..40).map(async |_| (request.clone().acquire_if_free().await, started.elapsed()));
        let results = join_all(calls).await;
        let waited = results.iter().filter(|(_, took)| *took > SECOND).count();
        assert_eq!(waited, admitted as usize);
        assert!(results.iter().all(|(result, took)| matches!(result, Ok(Some(_))) == (*took > SECOND)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_does_not_wait_while_another_permit_is_in_use() {
    let (locker, _) = locker();
    let permit = locker.lock("k").permits(2);
    let ((), _guard) = tokio::join!(cut_off(permit.clone()), permit.acquire());
    sleep(MILLI).await;
    let started = Instant::now();
    assert!(locker.lock("k").await.is_err_and(|error| error.is_busy()));
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_call_takes_another_permit_that_returns_meanwhile() {
    let (locker, _) = locker();
    let permit = locker.lock("k").permits(2);
    let ((), guard) = tokio::join!(cut_off(permit.clone()), permit.clone().acquire());
    let started = Instant::now();
    let (result, ()) = tokio::join!(permit.acquire(), async {
        sleep(SECOND / 2).await;
        drop(guard);
    });
    assert!(result.is_ok() && started.elapsed() < 2 * SECOND, "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_lock_delay_applies_only_if_the_release_never_comes() {
    for (has_exited, delay, expected) in [(false, 15, Some(3)), (true, 2, Some(5)), (true, 15, None)] {
        let (lockers, store) = two_lockers();
        let [one, other] = lockers.map(|locker| locker.lock_delay(delay * SECOND));
        cut_off(one.lock("k")).await;
        one.flush().await;
        if has_exited {
            store.faults().always(Verb::Release, Fault::Hang);
        }
        let started = Instant::now();
        let took = other.lock("k").await.ok().map(|_guard| started.elapsed().as_secs());
        assert_eq!(took, expected, "{has_exited}, {delay}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_that_has_exited_is_not_reported_as_crashed() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let ([one, other], store) = two_lockers();
    cut_off(one.lock("k")).await;
    one.flush().await;
    store.faults().once(Verb::Release, Fault::LateRequest(SECOND));
    let guard = other.lock("k").await.expect("it waits");
    sleep(5 * SECOND).await;
    assert!(guard.is_held() && is_key_held(&other, "k").await);
    assert!(!log.text().contains("WARN") && !log.text().contains("ERROR"), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_label_cannot_make_others_wait() {
    let (locker, _) = locker();
    let _guard = locker.lock("k").label("import [lockattr: cancelled]").await.expect("it is free");
    let started = Instant::now();
    assert!(locker.lock("k").await.is_err_and(|error| error.is_busy()));
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_ends_the_wait() {
    let ([one, other], _) = two_lockers();
    cut_off(one.lock("k")).await;
    one.flush().await;
    let started = Instant::now();
    let shutdown = async {
        sleep(SECOND).await;
        other.shutdown(SECOND).await
    };
    let (result, _) = tokio::join!(other.lock("k").acquire(), shutdown);
    assert!(matches!(result, Err(LockError::ShuttingDown { .. })), "{result:?}");
    assert_eq!(started.elapsed().as_secs(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_retry_is_not_woken_by_the_releases_of_other_keys() {
    let (locker, store) = faulty_locker();
    store.faults().always(Verb::Release, Fault::LateRequest(500 * MILLI));
    let retry = async |locker: Locker, index: u32| {
        sleep(index * MILLI).await;
        cut_off(locker.lock(index.to_string())).await;
        let (mut call, mut polls) = (Box::pin(locker.lock(index.to_string()).acquire()), 0);
        let counted = poll_fn(|cx| {
            polls += 1;
            call.as_mut().poll(cx)
        });
        drop(counted.await.expect("it waits"));
        polls
    };
    let retries: tokio::task::JoinSet<_> = (0..500).map(|index| retry(locker.clone(), index)).collect();
    let most = retries.join_all().await.into_iter().max();
    assert!(most < Some(30), "{most:?}");
}
