//! The store of the guide's page for authors of stores, which has the same text.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Instant;

use lockattr::store::custom::{Cell, CellStore, Cells, Change};
use lockattr::store::{Audit, Finding, Level, StoreError};

/// Keeps the bytes of each key in this process.
#[derive(Clone, Debug, Default)]
struct Shelf(Arc<Mutex<BTreeMap<String, Entry>>>);

#[derive(Debug)]
struct Entry {
    bytes: Vec<u8>,
    /// By the server's clock.
    written: Instant,
}

impl Entry {
    /// The age lets a new process see that a crashed holder's lease has expired.
    fn to_cell(&self) -> Cell<Vec<u8>> {
        Cell::new(self.bytes.clone(), self.bytes.clone()).aged(self.written.elapsed())
    }
}

impl Cells for Shelf {
    /// No two changes have the same bytes, so the bytes are their own version.
    type Version = Vec<u8>;

    fn name(&self) -> &'static str {
        "shelf"
    }

    async fn read(&self, key: &str) -> Result<Cell<Vec<u8>>, StoreError> {
        // A missing key has a version too.
        Ok(self.0.lock().unwrap().get(key).map_or(Cell::new([], Vec::new()), Entry::to_cell))
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Vec<u8>,
        change: Change<'_>,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let mut records = self.0.lock().unwrap();
        if records.get(key).map_or(&[][..], |entry| &entry.bytes) != seen {
            return Ok(None);
        }
        let bytes = change.bytes().to_vec();
        if bytes.is_empty() {
            records.remove(key);
        } else {
            records.insert(key.to_owned(), Entry { bytes: bytes.clone(), written: Instant::now() });
        }
        Ok(Some(bytes))
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<Vec<u8>>)>, StoreError> {
        let records = self.0.lock().unwrap();
        let found = records
            .iter()
            .filter(|(key, _)| key.starts_with(prefix) && after.is_none_or(|after| key.as_str() > after));
        Ok(found.take(limit).map(|(key, entry)| (key.clone(), entry.to_cell())).collect())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        let text = "locks are kept in this process alone: other processes do not see them";
        Ok(Audit::new(Level::P2, vec![Finding::new(Level::P2, text)]))
    }
}

/// The bytes of one storage, shared by all handles on it.
fn storage(name: String) -> Shelf {
    static STORAGES: LazyLock<Mutex<HashMap<String, Shelf>>> = LazyLock::new(Mutex::default);
    STORAGES.lock().unwrap().entry(name).or_default().clone()
}

lockattr::conformance! {
    name: shelf,
    open: |storage_name| async move { CellStore::new(storage(storage_name)) },
    supports: {
        shared: yes,
        permits: yes,
        atomic_many: "a change concerns one key",
        keep: yes,
        once_per: yes,
        token_blocks: yes,
        token_floor: yes,
        watch: "waiters poll",
        one_step: yes,
        queue: "waiters poll",
        any_executor: yes,
        processes: "its records are in one process",
        fresh_clients: yes,
        waitlist: "it has no waitlist",
        recent_runs: yes,
    }
}
