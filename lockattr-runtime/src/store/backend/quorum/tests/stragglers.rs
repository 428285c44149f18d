//! A node on custom cells whose grant arrives after the quorum has stopped waiting for it.

use tokio::time::sleep;

use super::*;
use crate::rt::sync::Mutex;
use crate::store::{Cell, CellStore, Cells, Change};

const WRITE_DELAY: Duration = Duration::from_millis(500);

/// A single cell with slow writes. A write that is dropped in flight is never applied.
#[derive(Default)]
struct SlowCell {
    bytes: Mutex<Vec<u8>>,
    holder_count_after_each_write: Mutex<Vec<usize>>,
}

impl Cells for SlowCell {
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "slow"
    }

    async fn read(&self, _: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        let bytes = self.bytes.lock().clone();
        Ok(Cell::new(bytes.clone(), bytes))
    }

    async fn replace(
        &self,
        _: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        sleep(WRITE_DELAY).await;
        let mut bytes = self.bytes.lock();
        if *bytes != *seen {
            return Ok(None);
        }
        *bytes = change.bytes().to_vec();
        self.holder_count_after_each_write.lock().push(change.holders().len());
        Ok(Some(bytes.clone()))
    }

    async fn scan(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        Ok(Vec::new())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::P2, Vec::new()))
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_grant_on_custom_cells_is_awaited_and_then_undone() {
    let machine = SimMachine::new(1);
    let straggler = CellStore::simulated(SlowCell::default(), &machine);
    let options =
        QuorumOptions::new().store(MemoryStore::new()).store(MemoryStore::new()).store(straggler.clone());
    let quorum = options.open().unwrap().simulated(&machine);
    let holder_counts = || straggler.cells().holder_count_after_each_write.lock().clone();

    expect_grant(&quorum, &lease("k")).await;
    assert_eq!(holder_counts(), [0; 0], "the quorum waited for the straggler");
    sleep(LONG_TTL / 2).await;
    assert_eq!(holder_counts(), [1, 0], "the grant must finish, and then be released");
    expect_grant(&straggler, &lease("k")).await;
}
