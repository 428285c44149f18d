//! An in-memory `Cells` that can delay writes and lose their responses.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::SimulatedTime;
use crate::store::{Audit, Cell, Cells, Change, Level, StoreError};

#[derive(Clone, Debug, Default)]
pub(super) struct MockCells(Arc<Mutex<State>>);

/// How a server shows that time has passed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Timing {
    Markers,
    /// Two seconds too short, as from timestamps in whole seconds.
    CoarseAges,
}

/// A fault of one request. All but the first wait for a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    FailRead,
    Delay,
    LoseResponse,
    /// The delayed write arrives just before this one.
    DeliverDelayed,
    Refuse,
    Throttle,
    FalseConflict,
}

#[derive(Debug, Default)]
struct State {
    timing: Option<(Timing, SimulatedTime)>,
    /// When each key was written, and how long its marker lasts.
    writes: BTreeMap<String, (u64, Option<Duration>)>,
    cells: BTreeMap<String, (u64, Vec<u8>)>,
    /// The last version issued.
    version: u64,
    requests: usize,
    /// After this many requests, further ones never complete.
    stalls_after: Option<usize>,
    /// What happens to the next requests.
    faults: VecDeque<Fault>,
    delayed_write: Option<(String, u64, Vec<u8>)>,
    last_marker_ttl: Option<Duration>,
    age: Option<Duration>,
    is_marked: Option<bool>,
    has_version_per_key: bool,
    delays_reads: bool,
}

impl State {
    fn replace(&mut self, key: &str, seen: u64, bytes: &[u8]) -> Option<u64> {
        if self.cells.get(key).map_or(0, |(version, _)| *version) != seen {
            return None;
        }
        self.version += 1;
        if bytes.is_empty() {
            self.cells.remove(key);
            return Some(0);
        }
        self.cells.insert(key.to_owned(), (self.version, bytes.to_vec()));
        Some(self.version)
    }

    fn deliver(&mut self) -> bool {
        let (key, seen, bytes) = self.delayed_write.take().expect("a change is late");
        self.replace(&key, seen, &bytes).is_some()
    }

    fn cell(&self, key: &str) -> Cell<u64> {
        let (version, bytes) = self.cells.get(key).cloned().unwrap_or_default();
        let mut cell = Cell::new(bytes, version);
        if let Some(((timing, time), (written, marker))) = self.timing.as_ref().zip(self.writes.get(key)) {
            let age = Duration::from_secs(time.0.load(Ordering::Relaxed) - written);
            return match timing {
                Timing::Markers => cell.marked(marker.is_some_and(|lasts| age < lasts)),
                Timing::CoarseAges => cell.aged(age.saturating_sub(Duration::from_secs(2))),
            };
        }
        if let Some(age) = self.age {
            cell = cell.aged(age);
        }
        self.is_marked.map_or(cell.clone(), |is_there| cell.marked(is_there))
    }
}

impl MockCells {
    pub(super) fn with_timing(timing: Timing, time: &SimulatedTime) -> Self {
        Self(Arc::new(Mutex::new(State { timing: Some((timing, time.clone())), ..State::default() })))
    }

    pub(super) fn with_version_per_key() -> Self {
        Self(Arc::new(Mutex::new(State { has_version_per_key: true, ..State::default() })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no test has panicked in it")
    }

    pub(super) fn requests(&self) -> usize {
        self.state().requests
    }

    pub(super) fn stall_after(&self, requests: usize) {
        self.state().stalls_after = Some(requests);
    }

    /// Other tasks then run between a read and the write that follows it.
    pub(super) fn delay_reads(&self) {
        self.state().delays_reads = true;
    }

    /// Never returns if the cells have stalled.
    async fn hang_if_stalled(&self) {
        let stalls_after = self.state().stalls_after;
        if stalls_after.is_some_and(|limit| self.requests() >= limit) {
            std::future::pending::<()>().await;
        }
    }

    /// The next write loses its response, and is applied only when [delivered](Self::deliver).
    pub(super) fn delay_next(&self) {
        self.inject(&[Fault::Delay, Fault::Refuse]);
    }

    pub(super) fn inject(&self, faults: &[Fault]) {
        self.state().faults.extend(faults);
    }

    /// Applies the delayed write, and returns whether it succeeded.
    pub(super) fn deliver(&self) -> bool {
        self.state().deliver()
    }

    pub(super) fn set_age(&self, age: Duration) {
        self.state().age = Some(age);
    }

    pub(super) fn set_marked(&self, is_there: bool) {
        self.state().is_marked = Some(is_there);
    }

    /// The marker lifetime that the last write requested.
    pub(super) fn last_marker_ttl(&self) -> Option<Duration> {
        self.state().last_marker_ttl
    }

    pub(super) fn get(&self, key: &str) -> Vec<u8> {
        self.state().cell(key).bytes
    }

    pub(super) fn put(&self, key: &str, bytes: &[u8]) {
        self.state().cells.insert(key.to_owned(), (u64::MAX, bytes.to_vec()));
    }
}

impl Cells for MockCells {
    type Version = u64;

    fn name(&self) -> &'static str {
        "shelf"
    }

    fn has_version_per_key(&self) -> bool {
        self.state().has_version_per_key
    }

    async fn read(&self, key: &str) -> Result<Cell<u64>, StoreError> {
        self.hang_if_stalled().await;
        let (cell, is_delayed) = {
            let mut state = self.state();
            state.requests += 1;
            if state.faults.front() == Some(&Fault::FailRead) {
                state.faults.pop_front();
                return Err(StoreError::refused("connection closed"));
            }
            (state.cell(key), state.delays_reads)
        };
        if is_delayed {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(cell)
    }

    async fn replace(&self, key: &str, seen: &u64, change: Change<'_>) -> Result<Option<u64>, StoreError> {
        self.hang_if_stalled().await;
        let mut state = self.state();
        state.requests += 1;
        match state.faults.pop_front() {
            Some(Fault::Delay) => {
                state.delayed_write = Some((key.to_owned(), *seen, change.bytes().to_vec()));
                return Err(StoreError::unknown("the answer is late"));
            }
            Some(Fault::LoseResponse) => {
                state.replace(key, *seen, change.bytes());
                return Err(StoreError::unknown("connection closed"));
            }
            Some(Fault::DeliverDelayed) => assert!(state.deliver()),
            Some(Fault::Refuse | Fault::FailRead) => return Err(StoreError::refused("no connection")),
            Some(Fault::Throttle) => {
                return Err(StoreError::refused("slow down").with_retry_after(Duration::ZERO));
            }
            Some(Fault::FalseConflict) => return Ok(None),
            None => {}
        }
        state.last_marker_ttl = change.mark();
        let version = state.replace(key, *seen, change.bytes());
        if let Some((_, time)) = state.timing.clone().filter(|_| version.is_some()) {
            state.writes.insert(key.to_owned(), (time.0.load(Ordering::Relaxed), change.mark()));
        }
        Ok(version)
    }

    async fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<(String, Cell<u64>)>, StoreError> {
        let state = self.state();
        let start = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
        let keys = state.cells.range::<str, _>((start, Bound::Unbounded)).map(|(key, _)| key);
        let found = keys.take_while(|key| key.starts_with(prefix)).take(limit);
        Ok(found.map(|key| (key.clone(), state.cell(key))).collect())
    }

    async fn audit(&self) -> Result<Audit, StoreError> {
        Ok(Audit::new(Level::P2, Vec::new()))
    }
}
