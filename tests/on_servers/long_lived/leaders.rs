//! Leader election in simulated time.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use lockattr::store::custom::{AcquireRequest, Acquired, Feature, Store, StoreInfo};
use lockattr::store::{MemoryStore, StoreError, Verb};
use lockattr::{Leader, LockError, Locker, OnLost, SimMachine};
use lockattr_runtime::store::StoreExt as _;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, sleep};

use super::{SECOND, lockers, store};

#[tokio::test(start_paused = true)]
async fn an_outage_cancels_the_body_and_the_campaign_resumes_with_backoff() {
    let (locker, follower, faults) = lockers();
    let (terms, mut elected) = unbounded_channel();
    tokio::spawn(locker.lock("k").label("first").expires(SECOND).lead(async move |leader| {
        let (_running, cancelled) = tokio::sync::oneshot::channel::<()>();
        terms.send((leader.token(), cancelled)).unwrap();
        pending::<()>().await;
    }));
    let (token, cancelled) = elected.recv().await.unwrap();
    assert_eq!(follower.leader("k").await.unwrap().unwrap().label, "first");
    faults.cut();
    cancelled.await.unwrap_err();
    assert!(follower.leader("k").await.unwrap().is_some(), "the body should stop before the lease expires");
    sleep(SECOND * 100).await;
    assert_eq!(follower.leader("k").await.unwrap(), None);
    assert!((50..300).contains(&faults.calls(Verb::Acquire)), "{}", faults.calls(Verb::Acquire));
    faults.heal();
    assert!(elected.recv().await.unwrap().0 > token);
}

#[tokio::test(start_paused = true)]
async fn returning_resigns_unless_the_lock_was_lost() {
    let (locker, operator, _) = lockers();
    // The closure borrows, and the task must still be `Send`.
    let task = tokio::spawn(async move {
        let terms = Mutex::new(1..);
        let campaign = locker.lock("k").lead(async |leader| {
            let term = terms.lock().unwrap().next().unwrap();
            if term == 1 {
                operator.force_release("k", leader.token()).await.unwrap();
            }
            term
        });
        (campaign.await.unwrap(), operator.leader("k").await.unwrap())
    });
    assert_eq!(task.await.unwrap(), (Some(2), None));
}

#[tokio::test(start_paused = true)]
async fn a_successor_leads_as_soon_as_the_body_has_ended_or_settled() {
    for (cleanup, seconds, settles, output) in
        [(None, 0, 4, None), (Some(2), 2, 0, Some(())), (Some(99), 10, 10, None)]
    {
        let (locker, successor, _) = lockers();
        let body = async move |leader: Leader| {
            let Some(cleanup) = cleanup else { return pending().await };
            leader.shutdown_signal().await;
            sleep(SECOND * cleanup).await;
        };
        let campaign = tokio::spawn(locker.lock("k").lead(body));
        sleep(SECOND).await;
        let follower = tokio::spawn(locker.lock("k").lead(async |_| ()));
        let next = tokio::spawn(successor.lock("k").lead(async |_| Instant::now()));
        sleep(SECOND).await;

        let started = Instant::now();
        assert!(locker.shutdown(SECOND * 10).await.is_empty());
        assert_eq!(started.elapsed().as_secs(), seconds);
        assert_eq!((next.await.unwrap().unwrap().unwrap() - started).as_secs(), seconds + settles);
        assert_eq!(campaign.await.unwrap().unwrap(), output);
        assert_eq!(follower.await.unwrap().unwrap(), None);
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_options_end_the_campaign() {
    let (locker, ..) = lockers();
    let lock = || locker.lock("k");
    for request in [
        lock().read(true),
        lock().permits(2),
        lock().reentrant(true),
        lock().on_lost(OnLost::Continue),
        lock().min_hold(SECOND),
        lock().once_per(SECOND),
        lock().expires(SECOND / 1000),
    ] {
        assert!(matches!(request.lead(async |_| ()).await, Err(LockError::InvalidOptions { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn candidates_in_one_process_lead_under_their_own_labels() {
    let (locker, follower, _) = lockers();
    let campaigns = ["a", "b", "c", "d", "e"].map(|label| {
        let follower = follower.clone();
        tokio::spawn(locker.lock("k").label(label).lead(async move |_| {
            sleep(SECOND / 1000).await;
            assert_eq!(follower.leader("k").await.unwrap().unwrap().label, label);
        }))
    });
    for campaign in campaigns {
        assert_eq!(campaign.await.unwrap().unwrap(), Some(()));
    }
}

#[tokio::test(start_paused = true)]
async fn an_established_campaign_survives_brief_permission_errors() {
    let (store, is_denied) = (store(), Arc::new(AtomicBool::new(true)));
    let locker = Locker::simulated(DenyingStore(store.clone(), Arc::clone(&is_denied)), &SimMachine::new(1));
    let _leader = Locker::simulated(store, &SimMachine::new(2)).lock("k").acquire().await.unwrap();
    let started = Instant::now();
    locker.lock("k").lead(async |_| ()).await.unwrap_err();
    assert!(started.elapsed() < SECOND, "a new campaign should fail immediately");

    is_denied.store(false, Ordering::Relaxed);
    let follower = tokio::spawn(locker.lock("k").lead(async |_| ()));
    for (seconds, survives) in [(50, true), (50, true), (65, false)] {
        sleep(SECOND * 100).await;
        is_denied.store(true, Ordering::Relaxed);
        sleep(SECOND * seconds).await;
        is_denied.store(false, Ordering::Relaxed);
        assert_eq!(follower.is_finished(), !survives);
    }
    assert!(!follower.await.unwrap().unwrap_err().is_retryable());
}

/// Denies acquisitions while its flag is set.
pub(super) struct DenyingStore(pub(super) MemoryStore, pub(super) Arc<AtomicBool>);

impl Store for DenyingStore {
    lockattr::__forward_store!(0: renew release inspect list collect audit administer);

    fn info(&self) -> StoreInfo {
        let mut info = self.0.info();
        info.name = "guarded";
        info
    }

    fn supports(&self, _: Feature) -> bool {
        false
    }

    async fn acquire(&self, request: &AcquireRequest) -> Result<Acquired, StoreError> {
        let lease = request.lease()?;
        if self.1.load(Ordering::Relaxed) {
            return Err(StoreError::refused("permission denied").lasting());
        }
        self.0.acquire_one(lease).await
    }
}
