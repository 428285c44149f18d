//! Operations on custom cells survive the failure of a single request.

use super::mock_cells::Fault::{
    Delay, DeliverDelayed, FailRead, FalseConflict, LoseResponse, Refuse, Throttle,
};
use super::*;
use crate::store::StoreExt as _;

fn store() -> CellStore<MockCells> {
    CellStore::new(MockCells::default())
}

#[tokio::test]
async fn a_failed_read_is_repeated_once() {
    let store = store();
    store.cells().inject(&[FailRead; 3]);
    assert!(!store.acquire_one(&lease()).await.unwrap_err().is_unknown());
    expect_grant(&store, &lease()).await;
}

#[tokio::test]
async fn a_write_is_applied_once_despite_a_fault() {
    let cases: [&[_]; 6] = [
        &[LoseResponse],
        &[LoseResponse, FailRead],
        &[Delay],
        &[Delay, DeliverDelayed],
        &[Throttle; 2],
        &[FalseConflict; 5],
    ];
    for faults in cases {
        for mode in [Mode::Exclusive, Mode::Shared, Mode::Permits(NonZeroU32::MIN)] {
            let (store, held) = (store(), Lease { mode, ..lease() });
            store.cells().inject(faults);
            expect_grant(&store, &held).await;
            store.cells().inject(faults);
            assert_eq!(
                store.release_one(&held, None).await.unwrap(),
                Released::Released,
                "{faults:?}, {mode:?}"
            );
            assert!(faults != [Delay] || !store.cells().deliver());
            expect_grant(&store, &lease()).await;
        }
    }
}

#[tokio::test]
async fn an_unknown_outcome_never_becomes_a_rejection() {
    let cases: [&[_]; 4] =
        [&[Delay, Refuse], &[Delay, Throttle], &[Delay, FalseConflict], &[LoseResponse, FailRead, FailRead]];
    for faults in cases {
        let store = store();
        store.cells().inject(faults);
        assert!(store.acquire_one(&lease()).await.unwrap_err().is_unknown(), "{faults:?}");
    }
}

#[tokio::test]
async fn conflicts_that_never_change_the_record_are_a_permanent_error() {
    let store = CellStore::new(MockCells::with_version_per_key());
    store.cells().inject(&[FalseConflict; 100]);
    let error = store.acquire_one(&lease()).await.unwrap_err();
    assert!(error.is_lasting() && !error.is_unknown(), "{error:?}");
    assert_eq!(store.cells().requests(), 26);
}

#[tokio::test]
async fn conflicts_that_other_keys_may_have_caused_stay_retryable() {
    let store = store();
    store.cells().inject(&[FalseConflict; 1000]);
    assert!(store.acquire_one(&lease()).await.unwrap_err().is_retryable());
}

#[tokio::test]
async fn a_lock_that_is_lost_to_throttling_names_that_cause() {
    let store = store();
    let guard =
        crate::Locker::new(store.clone()).lock("k").expires(Duration::from_secs(9)).acquire().await.unwrap();
    store.cells().inject(&[Throttle; 1000]);
    guard.lost().await;
    let Some(crate::LockError::Store { source, .. }) = guard.held().renewal_error() else {
        panic!("no renewal failed")
    };
    assert!(source.retry_after().is_some(), "{source:?}");
}

#[tokio::test]
async fn a_lockers_renewal_outlasts_brief_throttling() {
    let (store, lease) = (store(), lease());
    store.acquire_one(&lease).await.unwrap();
    store.cells().inject(&[Throttle; 3]);
    let renewed = store.renew(&Lease { is_from_locker: true, ..lease.clone() }).await;
    assert!(matches!(renewed, Ok(Renewed::Renewed { .. })), "{renewed:?}");
}

#[tokio::test]
async fn after_a_throttled_write_only_a_holder_trusts_its_cache() {
    let (store, first) = (store(), lease());
    expect_grant(&store, &first).await;
    let before = store.cells().requests();
    store.cells().inject(&[Throttle]);
    store.renew(&Lease { is_from_locker: true, ..first.clone() }).await.unwrap();
    assert_eq!(store.cells().requests() - before, 2);

    let store = self::store();
    expect_grant(&store, &first).await;
    store.release_one(&first, None).await.unwrap();
    expect_grant(&CellStore::new(store.cells().clone()), &lease()).await;

    let before = store.cells().requests();
    store.cells().inject(&[Throttle; 2]);
    expect_held(&store, &lease()).await;
    assert_eq!(store.cells().requests() - before, 2);
}
