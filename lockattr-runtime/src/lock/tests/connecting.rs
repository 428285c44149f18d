//! What a locker learns from connecting: the audit, and how distant the store is.

use super::*;
use crate::store::{Fault, Level, Verb};

#[tokio::test(start_paused = true)]
async fn a_failed_audit_fails_require_but_not_connect() {
    for fault in [Fault::Refuse, Fault::Hang] {
        let (locker, store) = faulty_locker();
        let faults = store.faults();
        faults.always(Verb::Audit, fault);
        let locker = locker.run_startup_audit().await.expect("the store is reachable");
        drop(locker.lock("k").acquire().await.expect("the key is free"));
        assert!(locker.require(Level::P1).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_store_fails_to_connect() {
    let (locker, store) = faulty_locker();
    let faults = store.faults();
    faults.cut();
    assert!(locker.run_startup_audit().await.is_err_and(|error| error.is_retryable()));
}

#[tokio::test(start_paused = true)]
async fn a_distant_store_gets_longer_timeouts() {
    for (connected_in, succeeds) in [(SECOND / 100, false), (2 * SECOND, true)] {
        let (locker, store) = faulty_locker();
        let faults = store.faults();
        locker.inner.finish_opening(&*locker.inner.store, connected_in, false);
        faults.always(Verb::Acquire, Fault::LateAnswer(3 * SECOND));
        assert_eq!(locker.lock("k").wait(SECOND).acquire().await.is_ok(), succeeds);
    }
}
