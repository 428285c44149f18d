//! Deletes this process's markers when they expire. ZooKeeper only deletes a marker when its session ends, which may be
//! long after the lease expired. Without this module, a key that is never released would stay unavailable until then.
//!
//! Invariant: a marker is deleted no earlier than its TTL after the last write that this process knows to have set it.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use super::{NodeVersion, ZooKeeperCells};
use crate::rt::sync::Mutex;
use crate::time::Moment;

/// The delay before a failed deletion is retried.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How often a failed deletion is retried, once per `RETRY_BACKOFF`. If ZooKeeper is unreachable for that long, the
/// session has expired, and ZooKeeper deletes its markers itself.
const MAX_RETRIES: u32 = 120;

#[derive(Default)]
pub(crate) struct MarkerExpiryScheduler {
    expiries: Mutex<MarkerExpiries>,
    rescheduled: Notify,
}

#[derive(Default)]
struct MarkerExpiries {
    by_key: HashMap<String, MarkerExpiry>,
    /// When the task that deletes expired markers next wakes up. `None` if there are no markers, and so no task runs.
    next_wakeup: Option<Moment>,
}

#[derive(Clone, Copy)]
struct MarkerExpiry {
    expires_at: Moment,
    last_write: NodeVersion,
    failed_deletions: u32,
}

impl MarkerExpiryScheduler {
    fn expiries(&self) -> MutexGuard<'_, MarkerExpiries> {
        self.expiries.lock()
    }

    /// Schedules the deletion of the key's marker for `span` from now, after a successful write. If `span` is `None`,
    /// the write left no marker that needs deleting, so any scheduled deletion is cancelled.
    pub(crate) fn reschedule_or_cancel_after_write(
        &self,
        records: &Arc<ZooKeeperCells>,
        key: &str,
        written: NodeVersion,
        span: Option<Duration>,
    ) {
        let mut expiries = self.expiries();
        // The responses to two writes may be handled out of order. Ignore this write if a later one is already known.
        if expiries.by_key.get(key).is_some_and(|expiry| {
            expiry.last_write.created_zxid == written.created_zxid
                && expiry.last_write.is_later_or_recreated(written)
        }) {
            return;
        }
        match span {
            Some(span) => {
                self.schedule(
                    expiries,
                    records,
                    key,
                    MarkerExpiry {
                        expires_at: Moment::now() + span,
                        last_write: written,
                        failed_deletions: 0,
                    },
                );
            }
            None => drop(expiries.by_key.remove(key)),
        }
    }

    /// Schedules the deletion of the key's marker after a write that may or may not have been applied. Uses the later
    /// of the previous expiry and the one that the write would have set.
    pub(crate) fn extend_expiry_after_uncertain_write(
        &self,
        records: &Arc<ZooKeeperCells>,
        key: &str,
        written: NodeVersion,
        span: Option<Duration>,
    ) {
        let expiries = self.expiries();
        let before = expiries.by_key.get(key).map(|expiry| expiry.expires_at);
        let Some(at) = span.map(|span| Moment::now() + span).max(before) else { return };
        self.schedule(
            expiries,
            records,
            key,
            MarkerExpiry { expires_at: at, last_write: written, failed_deletions: 0 },
        );
    }

    fn schedule(
        &self,
        mut expiries: MutexGuard<'_, MarkerExpiries>,
        records: &Arc<ZooKeeperCells>,
        key: &str,
        expiry: MarkerExpiry,
    ) {
        expiries.by_key.insert(key.to_owned(), expiry);
        match expiries.next_wakeup {
            None => {
                expiries.next_wakeup = Some(expiry.expires_at);
                tokio::spawn(run_marker_deletion_loop(Arc::clone(records)));
            }
            Some(next) if expiry.expires_at < next => {
                expiries.next_wakeup = Some(expiry.expires_at);
                self.rescheduled.notify_one();
            }
            Some(_) => {}
        }
    }

    /// Removes the expired markers from the schedule, and returns them as `Some(Ok(_))`. If none has expired yet,
    /// returns the time until the next expiry as `Some(Err(_))`. Returns `None` if no markers are scheduled.
    fn take_expired_or_wait_time(
        &self,
        now: Moment,
    ) -> Option<Result<Vec<(String, MarkerExpiry)>, Duration>> {
        let mut expiries = self.expiries();
        expiries.next_wakeup = expiries.by_key.values().map(|expiry| expiry.expires_at).min();
        let wait = now.until(expiries.next_wakeup?);
        if !wait.is_zero() {
            return Some(Err(wait));
        }
        Some(Ok(expiries.by_key.extract_if(|_, expiry| expiry.expires_at <= now).collect()))
    }
}

async fn run_marker_deletion_loop(records: Arc<ZooKeeperCells>) {
    while let Some(over) = records.markers.take_expired_or_wait_time(Moment::now()) {
        match over {
            Err(wait) => drop(timeout(wait, records.markers.rescheduled.notified()).await),
            Ok(over) => {
                for (key, expiry) in over {
                    let is_settled =
                        matches!(records.try_delete_marker(&key, expiry.last_write).await, Ok(true));
                    if !is_settled && expiry.failed_deletions < MAX_RETRIES {
                        let retry = MarkerExpiry {
                            expires_at: Moment::now() + RETRY_BACKOFF,
                            failed_deletions: expiry.failed_deletions + 1,
                            ..expiry
                        };
                        records.markers.expiries().by_key.entry(key).or_insert(retry);
                    }
                }
            }
        }
    }
}
