//! Calls that lose races for a shared key's record, on a healthy store.

use std::sync::atomic::AtomicBool;

use tokio::time::{Instant, sleep};

use super::log::Log;
use super::*;
use crate::LockBuilder;
use crate::lease::Acquired;
use crate::store::{AcquireRequest, ReleaseRequest, Store};

const TRY_TIME: Duration = Duration::from_millis(20);

/// While the flag is set, each acquisition loses its races, and a release loses them until it is dropped.
#[derive(Clone)]
struct Crowded(MemoryStore, Arc<AtomicBool>);

impl Crowded {
    async fn race(&self) -> Result<(), StoreError> {
        sleep(TRY_TIME).await;
        if self.1.load(Ordering::Relaxed) {
            Err(StoreError::lost_races(false).for_all_keys())
        } else {
            Ok(())
        }
    }

    fn set_after(&self, delay: Duration, is_crowded: bool) {
        let flag = Arc::clone(&self.1);
        tokio::spawn(async move {
            sleep(delay).await;
            flag.store(is_crowded, Ordering::Relaxed);
        });
    }
}

impl Store for Crowded {
    crate::__forward_store!(0: info renew inspect list collect audit administer);

    fn supports(&self, feature: Feature) -> bool {
        feature != Feature::FinishCancelled && self.0.supports(feature)
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        self.race().await?;
        self.0.acquire(&AcquireRequest::new(request.leases.clone())).await
    }

    async fn release(&self, request: &ReleaseRequest) -> Result<Released, StoreError> {
        while self.race().await.is_err() {
            request.leases[0].record_conflict();
        }
        self.0.release(request).await
    }
}

/// Calls `check` with a crowded store and each kind of shared request.
async fn for_each_join(check: impl AsyncFn(&Crowded, LockBuilder)) {
    let log = Log::default();
    let _subscriber = tracing::subscriber::set_default(log.clone());
    for index in 0..3 {
        let store = Crowded(store(), Arc::new(true.into()));
        let locker = Locker::simulated(store.clone(), &SimMachine::new(1));
        let requests = [
            locker.lock("k").read(true),
            locker.lock("k").permits(2),
            locker.lock_many(["j", "k"]).read(true),
        ];
        check(&store, requests[index].clone().expires(6 * SECOND)).await;
    }
    let text = log.text();
    assert!(!text.contains("unavailable") && !text.contains("keeps failing"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_call_that_only_loses_races_fails_with_contention_after_its_wait_or_five_seconds() {
    for (wait, end) in [(SECOND / 5, 5 * SECOND), (8 * SECOND, 8 * SECOND), (Duration::ZERO, 5 * SECOND)] {
        for_each_join(async |_, request| {
            let started = Instant::now();
            let call = || request.clone().wait(wait).acquire();
            let (front, behind) = tokio::join!(call(), call());
            for error in [front.unwrap_err(), behind.unwrap_err()] {
                assert!(matches!(error, LockError::Store { retryable: true, .. }), "{error:?}");
                assert!(error.to_string().contains("contention"), "{error:?}");
            }
            assert!((end..=end + SECOND + TRY_TIME).contains(&started.elapsed()), "{:?}", started.elapsed());
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn lost_races_do_not_count_against_the_lease_nor_end_the_last_attempt() {
    for wait in [Duration::ZERO, SECOND / 10, 7 * SECOND / 2, 30 * SECOND] {
        for_each_join(async |store, request| {
            store.set_after(4 * SECOND, false);
            let guard = request.wait(wait).renew(false).acquire().await.unwrap();
            assert!(guard.remaining() > 5 * SECOND, "{:?}", guard.remaining());
        })
        .await;
    }
}

/// The key is held once the crowd has gone, which may be during the last attempt.
#[tokio::test(start_paused = true)]
async fn lost_races_do_not_mask_a_held_key() {
    for crowded_for in [SECOND, SECOND * 7 / 2] {
        for_each_join(async |store, request| {
            let writer = Locker::simulated(store.0.clone(), &SimMachine::new(2));
            let _guard = writer.lock("k").acquire().await.unwrap();
            store.set_after(crowded_for, false);
            let error = request.wait(3 * SECOND).acquire().await.unwrap_err();
            assert!(error.is_busy(), "{error:?}");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_release_that_times_out_while_it_loses_races_is_no_outage() {
    for_each_join(async |store, request| {
        store.1.store(false, Ordering::Relaxed);
        let guard = request.expires(60 * SECOND).acquire().await.unwrap();
        store.1.store(true, Ordering::Relaxed);
        let error = guard.release().await.unwrap_err();
        assert!(error.to_string().contains("contention"), "{error:?}");
        sleep(20 * SECOND).await;
        store.1.store(false, Ordering::Relaxed);
        sleep(5 * SECOND).await;
        assert_eq!(store.inspect("k").await.unwrap().unwrap().state, RecordState::Free);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_delay_is_logged_with_its_rule() {
    let log = Log::default();
    let _subscriber = tracing::subscriber::set_default(log.clone());
    let locker = Locker::simulated(Crowded(store(), Arc::new(true.into())), &SimMachine::new(1));
    locker.lock("k").read(true).wait(8 * SECOND).acquire().await.unwrap_err();
    let text = log.text();
    assert!(
        text.contains("rule=Contention") && text.contains("rule=Deadline") && text.contains("pause="),
        "{text}"
    );
}
