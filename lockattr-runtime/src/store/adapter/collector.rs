//! Implements `Store::collect` as one pass over the records, in bounded requests. A call that reaches its limit, fails or
//! is cancelled leaves its position for the next.
//!
//! Invariant: a candidate may be outdated, so its removal checks it again.

use std::fmt;
use std::mem::take;
use std::time::Duration;

use crate::error::StoreError;
use crate::rt::sync::Mutex;

/// How many rows or documents one request of a scan reads.
pub(crate) const RECORDS_PER_RANGE: usize = 20_000;
const MAX_REMOVALS_PER_REQUEST: usize = 1000;

/// The unused records of one range, and the cursor of the next range unless it was the last.
pub(crate) type Candidates<T> = (Vec<T>, Option<String>);

pub(crate) trait Collectable: Sync {
    type Candidate: Send;

    /// Reads the range at `cursor`, which is empty for the first.
    fn find_unused(
        &self,
        retention: Duration,
        cursor: &str,
    ) -> impl Future<Output = Result<Candidates<Self::Candidate>, StoreError>> + Send;

    /// Returns how many records were removed.
    fn remove_if_unused(
        &self,
        retention: Duration,
        candidates: Vec<Self::Candidate>,
    ) -> impl Future<Output = Result<usize, StoreError>> + Send;
}

/// The unfinished pass of a store.
pub(crate) struct Collector<T>(Mutex<Pass<T>>);

struct Pass<T> {
    retention: Duration,
    candidates: Vec<T>,
    cursor: Option<String>,
}

/// Returns the pass to its collector when dropped.
struct RunningPass<'a, T>(&'a Collector<T>, Pass<T>);

impl<T: Send> Collector<T> {
    pub(crate) async fn collect(
        &self,
        store: &impl Collectable<Candidate = T>,
        retention: Duration,
        limit: usize,
    ) -> Result<usize, StoreError> {
        let unfinished = Some(take(&mut *self.0.lock())).filter(|pass| pass.retention == retention);
        let RunningPass(_, pass) = &mut RunningPass(self, unfinished.unwrap_or_default());
        let (mut removed, mut has_restarted) = (0, false);
        while removed < limit {
            if !pass.candidates.is_empty() {
                let rest =
                    pass.candidates.len().saturating_sub(MAX_REMOVALS_PER_REQUEST.min(limit - removed));
                removed += store.remove_if_unused(retention, pass.candidates.split_off(rest)).await?;
            } else if let Some(cursor) = &pass.cursor {
                (pass.candidates, pass.cursor) = store.find_unused(retention, cursor).await?;
            } else if removed == 0 && !has_restarted {
                // Zero tells the caller that nothing is left, which takes a whole pass.
                (pass.retention, pass.cursor, has_restarted) = (retention, Some(String::new()), true);
            } else {
                *pass = Pass::default();
                break;
            }
        }
        Ok(removed)
    }
}

impl<T> Drop for RunningPass<'_, T> {
    fn drop(&mut self) {
        *self.0.0.lock() = take(&mut self.1);
    }
}

impl<T> Default for Pass<T> {
    fn default() -> Self {
        Self { retention: Duration::ZERO, candidates: Vec::new(), cursor: None }
    }
}

impl<T> Default for Collector<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> fmt::Debug for Collector<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Collector").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten ranges with 25 unused records each. It logs the ranges that are read, and its fifth read fails.
    #[derive(Default)]
    struct Ranges(Mutex<Vec<u8>>);

    impl Collectable for Ranges {
        type Candidate = ();

        async fn find_unused(&self, _: Duration, cursor: &str) -> Result<Candidates<()>, StoreError> {
            let (range, mut log) = (cursor.parse().unwrap_or(0), self.0.lock());
            log.push(range);
            let found = (vec![(); 25], (range < 9).then(|| (range + 1).to_string()));
            if log.len() == 5 { Err(StoreError::unknown("timed out")) } else { Ok(found) }
        }

        async fn remove_if_unused(&self, _: Duration, candidates: Vec<()>) -> Result<usize, StoreError> {
            Ok(candidates.len())
        }
    }

    #[tokio::test]
    async fn a_pass_continues_after_its_limit_and_after_a_failure() {
        let (collector, store) = (Collector::default(), Ranges::default());
        while !matches!(collector.collect(&store, Duration::ZERO, 7).await, Ok(..7)) {}
        assert_eq!(*store.0.lock(), [0, 1, 2, 3, 4, 4, 5, 6, 7, 8, 9]);
    }

    #[tokio::test]
    async fn another_retention_starts_another_pass() {
        let (collector, store) = (Collector::default(), Ranges::default());
        for retention in [Duration::ZERO, Duration::MAX] {
            assert_eq!(collector.collect(&store, retention, 7).await.unwrap(), 7);
        }
        assert_eq!(*store.0.lock(), [0, 0]);
    }
}
