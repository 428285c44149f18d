//! The optional parts of the `Cells` trait.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use lockattr::lease::{Holder, Mode};
use lockattr::store::custom::{
    Cell, CellStore, Cells, Change, Feature, Lease, ListRequest, Owner, Store, Watch, run_in_background,
};
use lockattr::store::{Audit, Level, StoreError};
use lockattr_runtime::store::StoreExt as _;

/// Keeps keys in the order of their last write.
#[derive(Default)]
struct Unordered {
    cells: Mutex<Vec<(String, Vec<u8>)>>,
    scans: AtomicUsize,
    /// The process ids of the holders after each write.
    holders: Mutex<Vec<Vec<u32>>>,
}

impl Cells for Unordered {
    /// These tests have no concurrent writes.
    type Version = ();

    fn name(&self) -> &'static str {
        "unordered"
    }

    async fn read(&self, key: &str) -> Result<Cell<()>, StoreError> {
        let found = self.cells.lock().unwrap().iter().find(|cell| cell.0 == key).cloned();
        Ok(Cell::new(found.unwrap_or_default().1, ()))
    }

    async fn replace(&self, key: &str, (): &(), change: Change<'_>) -> Result<Option<()>, StoreError> {
        self.holders.lock().unwrap().push(change.holders().iter().map(|holder| holder.pid).collect());
        let mut cells = self.cells.lock().unwrap();
        cells.retain(|cell| cell.0 != key);
        cells.push((key.to_owned(), change.bytes().to_vec()));
        Ok(Some(()))
    }

    async fn scan(&self, _: &str, _: Option<&str>, _: usize) -> Result<Vec<(String, Cell<()>)>, StoreError> {
        self.scans.fetch_add(1, Ordering::Relaxed);
        let cells = self.cells.lock().unwrap().clone();
        Ok(cells.into_iter().map(|(key, bytes)| (key, Cell::new(bytes, ()))).collect())
    }

    fn scans_in_order(&self) -> bool {
        false
    }

    fn watch(&self) -> Option<Watch> {
        panic!("nobody is waiting");
    }

    fn has_watch(&self) -> bool {
        true
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::None, Vec::new()))
    }
}

fn lease(key: &str, pid: u32, mode: Mode) -> Lease {
    let mut lease = Lease::new(key, Owner::random(), Duration::from_secs(600));
    (lease.holder, lease.mode) = (Arc::new(Holder::new("host", pid, "")), mode);
    lease
}

#[tokio::test]
async fn an_unordered_store_is_listed_in_order_with_one_scan() {
    let store = CellStore::new(Unordered::default());
    for key in ["b4", "c", "b3", "b1", "a", "b2"] {
        store.acquire_one(&lease(key, 1, Mode::Exclusive)).await.unwrap();
    }
    for (after, limit, expected) in [(None, 2, ["b1", "b2"]), (Some("b2"), 9, ["b3", "b4"])] {
        let records = store.list(ListRequest::new("b", after, limit)).await.unwrap();
        assert_eq!(records.iter().map(|record| &*record.key).collect::<Vec<_>>(), expected);
    }
    assert_eq!(store.collect(Duration::ZERO, 9).await.unwrap(), 0);
    assert_eq!(store.cells().scans.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn each_cell_write_lists_the_current_holders() {
    let store = CellStore::new(Unordered::default());
    let writer = lease("k", 1, Mode::Exclusive);
    store.acquire_one(&writer).await.unwrap();
    store.release_one(&writer, None).await.unwrap();
    for pid in [2, 3] {
        store.acquire_one(&lease("k", pid, Mode::Shared)).await.unwrap();
    }
    assert_eq!(*store.cells().holders.lock().unwrap(), [vec![1], vec![], vec![2], vec![2, 3]]);
}

#[test]
fn checking_for_a_watch_does_not_open_one() {
    assert!(CellStore::new(Unordered::default()).supports(Feature::Watch));
}

#[tokio::test]
async fn background_tasks_run_while_the_application_is_blocked() {
    let (request, requested) = tokio::sync::oneshot::channel();
    let (respond, response) = mpsc::channel();
    let connection = async move { respond.send(requested.await) };
    let _task = run_in_background(async { Ok(tokio::spawn(connection)) }).await.unwrap();
    request.send(7).unwrap();
    assert_eq!(response.recv_timeout(Duration::from_secs(30)), Ok(Ok(7)));
}
