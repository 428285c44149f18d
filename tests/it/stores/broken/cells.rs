//! A `Cells` store that breaks three rules: a key's version restarts after its removal, an update creates a missing
//! key, and a marker is removed with the handle that wrote it.

use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::sync::{Arc, Mutex, Weak};

use lockattr::store::custom::{Cell, CellStore, Cells, Change};
use lockattr::store::{Audit, Level, StoreError};

/// A key's bytes, its write count, and the session that owns its marker.
type Record = (Vec<u8>, u64, Option<Weak<()>>);

pub(super) struct BrokenCells {
    records: Arc<Mutex<BTreeMap<String, Record>>>,
    /// Lives as long as this handle.
    session: Arc<()>,
}

/// Opens handles on the same records.
pub(super) fn storage() -> impl Fn(String) -> Ready<CellStore<BrokenCells>> {
    let records = Arc::default();
    move |_| ready(CellStore::new(BrokenCells { records: Arc::clone(&records), session: Arc::default() }))
}

fn cell((bytes, version, mark): &Record) -> Cell<u64> {
    Cell::new(bytes.clone(), *version).marked(mark.as_ref().is_some_and(|session| session.strong_count() > 0))
}

impl Cells for BrokenCells {
    type Version = u64;

    fn name(&self) -> &'static str {
        "shelf"
    }

    async fn read(&self, key: &str) -> Result<Cell<u64>, StoreError> {
        Ok(cell(self.records.lock().unwrap().get(key).unwrap_or(&Record::default())))
    }

    async fn replace(&self, key: &str, seen: &u64, change: Change<'_>) -> Result<Option<u64>, StoreError> {
        let mut records = self.records.lock().unwrap();
        if records.get(key).is_some_and(|(_, version, _)| version != seen) {
            return Ok(None);
        }
        if change.bytes().is_empty() {
            records.remove(key);
            return Ok(Some(0));
        }
        let mark = change.mark().map(|_| Arc::downgrade(&self.session));
        records.insert(key.to_owned(), (change.bytes().to_vec(), seen + 1, mark));
        Ok(Some(seen + 1))
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<u64>)>, StoreError> {
        let records = self.records.lock().unwrap();
        let found = records
            .iter()
            .filter(|(key, _)| key.starts_with(prefix) && after.is_none_or(|after| key.as_str() > after));
        Ok(found.take(limit).map(|(key, record)| (key.clone(), cell(record))).collect())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::None, Vec::new()))
    }
}
