//! Garbage collection of old records. Without it, one-off keys and crashed holders would leave records forever.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::engine::takeover;
use super::locker::Locker;
use crate::error::LockError;
use crate::lease::RecordUse;
use crate::time::Moment;

/// The minimum time between a locker's collections, and also the minimum retention.
const COLLECT_INTERVAL: Duration = Duration::from_secs(3600);
/// The maximum number of records removed by one request.
const BATCH_SIZE: usize = 1_000;
const BATCHES_WITHOUT_DELAY: usize = 100;
/// The delay between batches after the first `BATCHES_WITHOUT_DELAY`.
const BATCH_DELAY: Duration = Duration::from_secs(1);
/// Only one in this many lockers collects at its first grant. Otherwise every short-lived process would scan all
/// records.
const GC_AT_STARTUP_ONE_IN_N_LOCKERS: u64 = 100;

impl Locker {
    /// Sets how long the records of unused keys are kept. Defaults to seven days, or one hour for the memory
    /// store.
    ///
    /// Lower it if most keys are used only once. Each locker deletes old records about once an hour, so the
    /// shortest retention among a store's lockers applies.
    ///
    /// On Redis, prefer `RedisOptions::retention`. Either setting replaces the default of 110 minutes for released
    /// locks, but a value below seven days here makes the locker scan the entire database every hour.
    ///
    /// # Errors
    ///
    /// Returns [`LockError::Setup`] if `retention` is shorter than one hour or than the
    /// [`lock_delay`](Self::lock_delay).
    pub fn retention(mut self, retention: Duration) -> Result<Self, LockError> {
        let least = COLLECT_INTERVAL.max(self.lock_delay);
        if retention < least {
            return Err(LockError::Setup {
                reason: format!("`retention` is {retention:?}, but must be at least {least:?}"),
            });
        }
        self.retention = Some(retention);
        Ok(self)
    }

    pub(super) fn record_use(&self, is_job: bool) -> RecordUse {
        match self.retention {
            _ if is_job => RecordUse::Job { prefix_len: self.prefix.len().try_into().unwrap_or(u8::MAX) },
            Some(_) => RecordUse::History,
            None => RecordUse::Transient,
        }
    }

    /// Starts deleting old records in the background, unless this locker has done so within `COLLECT_INTERVAL`. Called
    /// after each grant.
    pub(crate) fn spawn_gc_if_due(&self, now: Moment) {
        let shared = &self.shared;
        let last = shared.last_collected_at.load(Ordering::Relaxed);
        if last != 0 && now.since(Moment::from_nanos(last)) < COLLECT_INTERVAL {
            return;
        }
        let claimed = shared.last_collected_at.compare_exchange(
            last,
            now.as_nanos().max(1),
            Ordering::Relaxed,
            Ordering::Relaxed,
        );
        if claimed.is_err() {
            return;
        }
        if last != 0 {
            takeover::sweep_in_background(shared);
        } else if !shared.env.random().is_multiple_of(GC_AT_STARTUP_ONE_IN_N_LOCKERS) {
            return;
        }
        // `lock_delay` may have been set after `retention` was validated.
        let retention = self.retention.unwrap_or_else(|| shared.store.retention()).max(self.lock_delay);
        let (weak, env, end) = (Arc::downgrade(shared), Arc::clone(&shared.env), now + COLLECT_INTERVAL);
        shared.env.spawn(Box::pin(async move {
            for batch in 0.. {
                if batch >= BATCHES_WITHOUT_DELAY {
                    env.sleep_until(env.now() + BATCH_DELAY).await;
                }
                // Do not keep an unused locker alive between batches.
                let in_use = weak.upgrade().filter(|shared| !shared.is_closing() && env.now() < end);
                let Some(shared) = in_use else { return };
                match shared.store.collect(retention, BATCH_SIZE).await {
                    Ok(BATCH_SIZE..) => {}
                    Ok(_) => return,
                    Err(error) => {
                        let why = error.source().map(tracing::field::display);
                        tracing::debug!(store = shared.store.name(), %error, why, "collecting old records failed");
                        return;
                    }
                }
            }
        }));
    }
}
