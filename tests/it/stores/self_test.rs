//! The self-test names each fault that it checks for, and does not blame a store that is only slow.

#[allow(dead_code, reason = "only the torture selects faults by name")]
#[path = "../../torture/broken.rs"]
mod broken;

use lockattr::store::custom::{ListRequest, Store};
use lockattr::store::{CheckOutcome, FaultStore, MemoryStore, Verb};
use lockattr::{LockError, Locker};

use self::broken::{BrokenStore, Fault};
use super::self_test_report::{assert_fails, run};

#[tokio::test]
async fn each_broken_store_fails_its_check() {
    let mut runs = tokio::task::JoinSet::new();
    for (fault, words) in [
        (Fault::GrantsTwice, "exclusion failed: a second connection acquired a held key"),
        (Fault::GrantsTwice, "race failed: 2 contenders"),
        (Fault::TokensGoBack, "tokens failed: token"),
        (Fault::ForgetsReleases, "released key could not be acquired"),
        (Fault::ForgetsRenewals, "renewal failed: a lease of"),
        (Fault::ForgetsRenewals, "ownership failed: the store confirmed a renewal"),
        (Fault::EndsEarly, "expiry failed: a lease of"),
        (Fault::EndsLate, "was still held"),
        (Fault::SaysLost, "renewal failed: the owner could not renew"),
    ] {
        let store = MemoryStore::new();
        runs.spawn(async move { assert_fails(&run(|| BrokenStore::new(store.clone(), fault)).await, words) });
    }
    runs.join_all().await;
}

#[tokio::test]
async fn a_store_error_is_neither_a_pass_nor_a_violation() {
    let store = MemoryStore::new();
    let report = run(|| BrokenStore::new(store.clone(), Fault::Refuses)).await;
    let not_run = CheckOutcome::NotRun("the store is broken".to_owned());
    assert!(report.checks.iter().any(|check| check.outcome == not_run), "{report}");
    assert!(!report.passed() && report.failures().count() == 0, "{report}");
    assert_eq!(store.list(ListRequest::new("", None, 10)).await.unwrap(), []);
}

#[tokio::test]
async fn one_lost_response_does_not_keep_a_check_from_running() {
    let store = FaultStore::new(MemoryStore::new());
    store.faults().once(Verb::Acquire, lockattr::store::Fault::LoseAnswer);
    let report = run(|| store.clone()).await;
    assert!(report.checks.iter().all(|check| check.outcome == CheckOutcome::Passed), "{report}");
}

#[tokio::test]
async fn a_stall_longer_than_the_lease_is_no_violation() {
    let store = MemoryStore::new();
    let stall = async {
        while store.list(ListRequest::new("", None, 1)).await.unwrap().is_empty() {
            tokio::task::yield_now().await;
        }
        std::thread::sleep(std::time::Duration::from_secs(2));
    };
    let (report, ()) = tokio::join!(run(|| store.clone()), stall);
    assert!(report.passed(), "{report}");
}

#[tokio::test]
async fn the_self_test_fails_for_lockers_with_different_prefixes() {
    let store = MemoryStore::new();
    let other = Locker::new(store.clone()).prefix("app:").unwrap();
    assert_fails(&Locker::new(store).self_test(&other).await.unwrap(), "exclusion failed");
}

#[tokio::test]
async fn the_self_test_rejects_a_clone_as_the_second_locker() {
    let locker = Locker::new(MemoryStore::new());
    assert!(matches!(locker.self_test(&locker.clone()).await, Err(LockError::Setup { .. })));
}

#[tokio::test]
async fn an_inconclusive_contention_check_does_not_fail_the_test() {
    let store = MemoryStore::new();
    let other = Locker::new(store.clone());
    // Only this check goes through the locker.
    other.shutdown(std::time::Duration::ZERO).await;
    let report = Locker::new(store).self_test(&other).await.unwrap();
    assert!(report.passed() && matches!(report.checks[6].outcome, CheckOutcome::NotRun(_)), "{report}");
}
