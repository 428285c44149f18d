//! `on_cancel = expire`: the lease of a cancelled body runs out as after a crash.

use std::future::pending;

use tokio::time::{Instant, sleep};

use super::*;
use crate::store::{FaultStore, Verb};
use crate::{LockBuilder, OnCancel};

fn expiring(request: LockBuilder) -> LockBuilder {
    request.expires(6 * SECOND).on_cancel(OnCancel::Expire)
}

async fn hang(request: LockBuilder) -> Result<(), LockError> {
    expiring(request).run(async |_| pending().await).await
}

/// The lease lasts six seconds, and was renewed at most 2.2 seconds ago.
async fn assert_runs_out(locker: &Locker, key: &str) {
    let started = Instant::now();
    assert!(locker.held().is_empty());
    assert!(locker.lock(key).acquire().await.expect_err("the lease remains").is_busy());
    drop(locker.lock(key).wait(10 * SECOND).acquire().await.expect("the lease expires"));
    let waited = started.elapsed();
    assert!(waited > 3 * SECOND && waited < 7 * SECOND, "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_body_leaves_its_lease_to_expire() {
    for_each_kind(async |locker, request| {
        cancel_after(20 * SECOND, hang(request)).await;
        assert_runs_out(locker, "k").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_body_that_max_hold_stops_leaves_its_lease_to_expire() {
    for_each_kind(async |locker, request| {
        let stopped = hang(request.max_hold(20 * SECOND)).await;
        assert!(matches!(stopped, Err(LockError::Lost { cause: LossCause::MaxHold, .. })));
        assert_runs_out(locker, "k").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_body_that_returns_or_panics_is_released() {
    for panics in [false, true] {
        for_each_kind(async |locker, request| {
            let call = expiring(request).run(async move |_| {
                sleep(SECOND).await;
                assert!(!panics);
            });
            assert_eq!(tokio::spawn(call).await.is_err(), panics);
            wait_until_free(locker, "k").await;
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_lease_is_not_handed_off_and_its_lock_delay_applies() {
    let locker = locker().0.lock_delay(4 * SECOND);
    let blocker = locker.lock("k").acquire().await.expect("it is free");
    let request = locker.lock("k").expires(6 * SECOND).wait(Wait::Forever);
    let first = tokio::spawn(hang(request.clone()));
    let second = tokio::spawn(request.acquire());
    sleep(SECOND).await;
    drop(blocker);
    sleep(SECOND / 1000).await;
    first.abort();
    let cancelled = Instant::now();
    drop(second.await.expect("no panic").expect("the lease expires"));
    assert_eq!((cancelled.elapsed() + SECOND / 2).as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn nothing_more_is_sent_and_a_shutdown_does_not_wait() {
    let store = FaultStore::new(store());
    let faults = store.faults();
    let locker = Locker::simulated(store, &SimMachine::new(1));
    cancel_after(SECOND, hang(locker.lock("k").wait(SECOND))).await;
    let started = Instant::now();
    assert!(locker.shutdown(30 * SECOND).await.is_empty());
    assert_eq!(started.elapsed(), Duration::ZERO);
    sleep(600 * SECOND).await;
    assert_eq!((faults.calls(Verb::Renew), faults.calls(Verb::Release)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_reentry_is_renewed_until_the_last_guard_ends() {
    for keys in [&["k"][..], &["k", "l"]] {
        let (locker, _) = locker();
        let outer = locker.lock("k").expires(6 * SECOND).run(async |held| {
            cancel_after(SECOND, hang(locker.lock_many(keys).reentrant(true))).await;
            assert_eq!(is_key_held(&locker, "l").await, keys.len() == 2);
            sleep(60 * SECOND).await;
            held.check()
        });
        outer.await.expect("it is free").expect("it is renewed");
        assert_runs_out(&locker, "k").await;
    }
}

async fn hang_in_unit(locker: Locker) -> Result<(), LockError> {
    let work = async {
        locker.lock("row").expires(6 * SECOND).in_unit().await?;
        pending().await
    };
    crate::unit(work).await?
}

#[tokio::test(start_paused = true)]
async fn a_unit_inside_the_body_expires_with_it() {
    let (locker, _) = locker();
    let request = locker.lock("k").expires(6 * SECOND).wait(10 * SECOND);
    let body = |_| hang_in_unit(locker.clone());
    cancel_after(20 * SECOND, expiring(request.clone()).run(body)).await;
    assert_runs_out(&locker, "row").await;
    let limited = request.clone().max_hold(20 * SECOND);
    assert!(expiring(limited.clone()).run(body).await.is_err());
    assert_runs_out(&locker, "row").await;
    assert!(limited.run_to_completion(body).await.is_err());
    assert_runs_out(&locker, "row").await;
    cancel_after(20 * SECOND, request.run(body)).await;
    wait_until_settled(&locker, "row", 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_around_the_body_expires_with_it() {
    for caller_waits in [10 * SECOND, 21 * SECOND] {
        let (locker, _) = locker();
        let work = crate::unit(async {
            locker.lock("row").expires(6 * SECOND).in_unit().await?;
            hang(locker.lock("k").max_hold(20 * SECOND)).await
        });
        drop(tokio::time::timeout(caller_waits, Box::pin(work)).await);
        assert_runs_out(&locker, "row").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_unit_that_the_running_body_drops_is_released() {
    let (locker, _) = locker();
    let call =
        expiring(locker.lock("k")).run(async |_| cancel_after(SECOND, hang_in_unit(locker.clone())).await);
    call.await.expect("it is free");
    wait_until_settled(&locker, "row", 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_releases_a_key_that_is_not_renewed() {
    let (locker, _) = locker();
    let work = crate::unit(async {
        locker.lock("row").renew(false).in_unit().await?;
        hang(locker.lock("k")).await
    });
    cancel_after(SECOND, work).await;
    wait_until_settled(&locker, "row", 3).await;
}

#[tokio::test(start_paused = true)]
async fn a_unit_in_a_moved_body_ignores_the_body_that_it_has_left() {
    let (locker, _) = locker();
    let inner =
        locker.lock("inner").run_to_completion(|_| cancel_after(2 * SECOND, hang_in_unit(locker.clone())));
    cancel_after(SECOND, expiring(locker.lock("k")).run(async |_| inner.await)).await;
    sleep(SECOND).await;
    wait_until_settled(&locker, "row", 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_job_runs_again_once_its_lease_has_expired() {
    let (locker, _) = locker();
    let job = expiring(locker.lock("k")).once_per(24 * 3_600 * SECOND).rerun_failed(true);
    cancel_after(SECOND, job.clone().run_fallible(async |_| pending::<Result<(), ()>>().await)).await;
    let rerun = || job.clone().run_fallible(async |_| Ok::<_, ()>(()));
    assert!(rerun().await.is_err_and(|error| error.is_busy() && !error.is_done()));
    sleep(6 * SECOND).await;
    assert!(rerun().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn requests_that_cannot_expire_on_cancel_are_rejected() {
    let (locker, _) = locker();
    let request = expiring(locker.lock("k"));
    let inside =
        locker.lock("job").min_hold(SECOND).run(async |_| hang(locker.lock("job").reentrant(true)).await);
    for result in [
        hang(request.clone().min_hold(SECOND)).await,
        hang(request.clone().renew(false)).await,
        request.clone().acquire().await.map(drop),
        request.clone().lead(async |_| ()).await.map(drop),
        crate::unit(request.clone().in_unit()).await.expect("nothing is lost").map(drop),
        inside.await.expect("it is free"),
    ] {
        let is_named = |reason: &str| reason.contains("`on_cancel");
        assert!(
            matches!(&result, Err(LockError::InvalidOptions { reason, .. }) if is_named(reason)),
            "{result:?}"
        );
    }
    assert!(!is_key_held(&locker, "k").await);
    let locker = Locker::new(MemoryStore::new());
    let blocking = locker.blocking().run(expiring(locker.lock("k")), |_| ());
    assert!(matches!(blocking, Err(LockError::InvalidOptions { .. })));
}
