//! What an abandoned acquisition reports, depending on the request that it was waiting for.

use std::pin::pin;

use super::*;
use crate::error::StoreError;
use crate::store::{AcquireRequest, StoreExt as _};

async fn start_and_abandon(store: &impl Store, leases: &[Lease]) -> StoreError {
    let request = AcquireRequest::new(leases);
    let mut acquisition = pin!(store.acquire(&request));
    tokio::time::timeout(SECOND, &mut acquisition).await.expect_err("the cells have stalled");
    request.abandonment.abandon(false);
    acquisition.await.expect_err("the acquisition is abandoned")
}

fn simulated(cells: MockCells) -> CellStore<MockCells> {
    CellStore::simulated(cells, &crate::SimMachine::new(1))
}

fn store_stalling_after(requests: usize) -> CellStore<MockCells> {
    let cells = MockCells::default();
    cells.stall_after(requests);
    simulated(cells)
}

#[tokio::test(start_paused = true)]
async fn only_a_write_in_flight_has_an_unknown_outcome() {
    for (answered, is_unknown) in [(0, false), (1, true)] {
        let error = start_and_abandon(&store_stalling_after(answered), &[lease()]).await;
        assert_eq!(error.is_unknown(), is_unknown, "after {answered} responses");
    }
}

#[tokio::test(start_paused = true)]
async fn several_keys_need_a_release_once_a_write_has_started() {
    let owner = Owner::random();
    let leases = ["a", "b"].map(|key| Lease::new(key, owner, TTL));
    // Each key takes a read and a write.
    for (answered, expected) in
        [(false, true), (true, false), (true, false), (true, false)].iter().enumerate()
    {
        let error = start_and_abandon(&store_stalling_after(answered), &leases).await;
        assert_eq!((error.is_unknown(), error.granted_no_key()), *expected, "after {answered} responses");
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_hit_a_conflict_needs_no_release() {
    let cells = MockCells::default();
    let (store, rival, first) = (simulated(cells.clone()), simulated(cells.clone()), lease());
    expect_grant(&store, &first).await;
    store.release_one(&first, None).await.unwrap();
    expect_grant(&rival, &lease()).await;
    // The store writes from its stale cache, and then stalls in the read.
    cells.stall_after(cells.requests() + 1);
    assert!(!start_and_abandon(&store, &[lease()]).await.is_unknown());
}

#[tokio::test(start_paused = true)]
async fn an_acquisition_on_another_task_is_woken_when_it_is_abandoned() {
    let (store, request) = (store_stalling_after(0), AcquireRequest::new([lease()]));
    let abandonment = request.abandonment.clone();
    let task = tokio::spawn(async move { store.acquire(&request).await });
    tokio::task::yield_now().await;
    abandonment.abandon(false);
    assert!(!task.await.unwrap().unwrap_err().is_unknown());
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_has_nothing_to_release_for_a_call_that_has_only_read() {
    let locker = crate::Locker::simulated(store_stalling_after(0), &crate::SimMachine::new(1));
    tokio::time::timeout(SECOND / 10, locker.lock("k").acquire()).await.expect_err("the cells have stalled");
    assert!(locker.shutdown(Duration::ZERO).await.is_empty());
}
