//! What a store reports about a request that is still pending, or has timed out, and so has no response to carry it.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::Lease;

/// If the store has reported a write conflict this recently, a timeout is due to contention.
const RECENT_CONFLICT: Duration = Duration::from_secs(1);

/// Shared by the clones of a `Lease`, and ignored when leases are compared.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Reports>);

#[derive(Debug, Default)]
struct Reports {
    last_conflict: Mutex<Option<Instant>>,
    /// In the first lease of a request that is sent key by key: the responses since its timeout was last set.
    key_responses: AtomicU32,
}

impl PartialEq for Progress {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Progress {}

impl Lease {
    pub(crate) fn record_conflict(&self) {
        *self.progress.0.last_conflict.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    /// Whether a request that has just timed out was losing races, rather than waiting for a silent store.
    pub(crate) fn is_losing_races(&self) -> bool {
        let last_conflict = self.progress.0.last_conflict.lock().unwrap_or_else(PoisonError::into_inner);
        last_conflict.is_some_and(|at| at.elapsed() < RECENT_CONFLICT)
    }

    /// Counts the response for one key of the request whose first lease this is.
    pub(crate) fn record_key_response(&self) {
        self.progress.0.key_responses.fetch_add(1, Relaxed);
    }

    pub(crate) fn reset_key_responses(&self) {
        self.progress.0.key_responses.store(0, Relaxed);
    }

    /// Whether the store has responded to key after key since the last reset.
    pub(crate) fn is_progressing(&self) -> bool {
        self.progress.0.key_responses.load(Relaxed) > 1
    }
}
