//! What an election logs about a permanent store error.

use std::sync::atomic::AtomicBool;

use super::log::Log;
use super::*;
use crate::store::{AcquireRequest, Store, StoreExt as _};

/// Denies acquisitions while its flag is set.
struct DenyingStore(MemoryStore, Arc<AtomicBool>);

impl Store for DenyingStore {
    crate::__forward_store!(0: info renew release inspect list collect audit administer);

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

#[tokio::test(start_paused = true)]
async fn a_campaign_logs_its_suspension_and_its_recovery_once_each() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let is_denied = Arc::new(AtomicBool::new(true));
    let locker = Locker::simulated(DenyingStore(store(), Arc::clone(&is_denied)), &SimMachine::new(1));
    let leadership = locker.lock("k").campaign().expect("the options are valid");
    tokio::time::sleep(100 * SECOND).await;
    is_denied.store(false, Ordering::Relaxed);
    tokio::time::sleep(100 * SECOND).await;
    assert!(leadership.is_leader());
    let text = log.text();
    let count = |event: &str| text.matches(&format!("leader election {event}")).count();
    assert_eq!(["suspended", "resumed", "stopped"].map(count), [1, 1, 0], "{text}");
}

#[tokio::test(start_paused = true)]
async fn lead_logs_the_error_that_ends_it() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let locker = Locker::simulated(DenyingStore(store(), Arc::new(true.into())), &SimMachine::new(1));
    locker.lock("k").lead(async |_| ()).await.expect_err("the store denies it");
    assert_eq!(log.text().matches("leader election stopped").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn lead_forever_outlives_a_permanent_error() {
    let log = Log::default();
    let _default = tracing::subscriber::set_default(log.clone());
    let is_denied = Arc::new(AtomicBool::new(true));
    let locker = Locker::simulated(DenyingStore(store(), Arc::clone(&is_denied)), &SimMachine::new(1));
    let [first, second] = ["j", "k"]
        .map(|key| locker.lock(key).lead_forever(|_| std::future::pending::<Result<(), LockError>>()));

    let recovering = tokio::spawn(first);
    tokio::time::sleep(100 * SECOND).await;
    is_denied.store(false, Ordering::Relaxed);
    tokio::time::sleep(11 * SECOND).await;
    assert!(is_key_held(&locker, "j").await);

    is_denied.store(true, Ordering::Relaxed);
    let suspended = tokio::spawn(second);
    tokio::time::sleep(SECOND).await;
    locker.shutdown(SECOND).await;
    assert!(matches!(tokio::join!(recovering, suspended), (Ok(Ok(())), Ok(Ok(())))));

    let count = |event: &str| log.text().matches(&format!("leader election {event}")).count();
    assert_eq!(["suspended", "resumed", "stopped"].map(count), [2, 1, 0], "{}", log.text());
}
