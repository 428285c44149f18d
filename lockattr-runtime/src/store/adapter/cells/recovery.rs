//! Recovers from the failures of single requests, such as a closed idle connection, so that custom cells need no retries.
//! The stores with a dispatcher of their own handle these in their connections.
//!
//! Invariant: once a write's outcome is unknown, only proof that it was applied replaces that error.

use std::time::Duration;

use uuid::Uuid;

use super::cache::PendingWrite;
use super::records::CellStoreInner;
use super::{Cell, Cells, Change, format};
use crate::error::StoreError;
use crate::lease::random_uuid;
use crate::rt::keeper::Keeper;
use crate::store::dispatch;
use crate::time::Moment;
use crate::timeouts::MAX_REQUEST_TIMEOUT;

/// How long one operation waits for throttling to end.
pub(super) const MAX_THROTTLED_TIME: Duration = MAX_REQUEST_TIMEOUT.saturating_sub(Duration::from_secs(1));
const MIN_THROTTLED_DELAY: Duration = Duration::from_millis(50);
/// A few conflicts may leave a record unchanged, as when the server aborts both of two concurrent writes.
const MAX_UNEXPLAINED_CONFLICTS: u8 = 12;

impl<C: Cells> CellStoreInner<C> {
    pub(super) async fn read_with_retry(&self, key: &str) -> Result<Cell<C::Version>, StoreError> {
        match self.cells.read(key).await {
            Err(error) if self.is_worth_repeating(&error) => self.cells.read(key).await,
            result => result,
        }
    }

    /// Writes `change`. If the outcome is unknown, reads the record's stamp to find out.
    pub(super) async fn replace_and_settle(
        &self,
        key: &str,
        seen: &C::Version,
        change: Change<'_>,
        write: PendingWrite,
    ) -> Result<Option<C::Version>, StoreError> {
        match self.cells.replace(key, seen, change).await {
            Err(error) if error.is_unknown() && self.is_worth_repeating(&error) => {
                Box::pin(self.confirm_or_resend(key, seen, change, write)).await.map(Some).ok_or(error)
            }
            result => result,
        }
    }

    /// Returns the new version if `write` is certain to have been applied.
    async fn confirm_or_resend(
        &self,
        key: &str,
        seen: &C::Version,
        change: Change<'_>,
        write: PendingWrite,
    ) -> Option<C::Version> {
        let (mut stamp, mut version) = self.read_stamp_and_version(key).await?;
        if stamp == write.replaces {
            dispatch::fail_if_caller_cancelled().ok()?;

            // The first copy may still arrive. Both have the same condition, so at most one is applied.
            if let Some(version) = self.cells.replace(key, seen, change).await.ok()? {
                return Some(version);
            }
            (stamp, version) = self.read_stamp_and_version(key).await?;
        }
        (stamp == write.stamp).then_some(version)
    }

    async fn read_stamp_and_version(&self, key: &str) -> Option<(Uuid, C::Version)> {
        let cell = self.read_with_retry(key).await.ok()?;
        Some((format::decode(&cell.bytes).ok()?.stamp, cell.version))
    }

    fn is_worth_repeating(&self, error: &StoreError) -> bool {
        self.manages_requests() && error.is_retryable() && error.retry_after().is_none()
    }

    /// Repeats `operation` while the server throttles it. A process that is about to exit cannot leave that to the
    /// background.
    pub(super) async fn retry_while_throttled<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        limit: Duration,
        operation: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let deadline = Moment::now() + limit;
        loop {
            let error = match operation().await {
                Err(error) if self.manages_requests() && error.is_retryable() && !error.is_unknown() => error,
                result => return result,
            };
            let retry_at = error.retry_after().map(|delay| Moment::now() + delay.max(MIN_THROTTLED_DELAY));
            sleep_until(retry_at.filter(|at| *at < deadline).ok_or(error)?).await?;
        }
    }

    /// Backs off after `count` consecutive conflicts that have left the record unchanged, or fails if there are too many.
    pub(super) async fn back_off_after_unexplained_conflicts(&self, count: u8) -> Result<(), StoreError> {
        if count >= MAX_UNEXPLAINED_CONFLICTS {
            return Err(StoreError::refused(
                "the server keeps rejecting a conditional write although the record has not changed; check that it, \
                 and any proxy before it, passes versions or ETags on unchanged and serves no cached reads",
            )
            .lasting());
        }
        if count >= MAX_UNEXPLAINED_CONFLICTS / 2 {
            sleep_until(Moment::now() + Duration::from_micros(random_uuid().as_u64_pair().1 % 30_000))
                .await?;
        }
        Ok(())
    }
}

async fn sleep_until(at: Moment) -> Result<(), StoreError> {
    Keeper::get_or_start().map_err(StoreError::refused)?.sleep_until(at).await;
    Ok(())
}
