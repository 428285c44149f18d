//! Keeps the tasks of one process from racing each other for a record, and paces those that race other processes.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;

use crate::rt::env::{Env, SystemEnv};
use crate::store::adapter::key_mutexes::KeyMutexes;
use crate::store::adapter::lanes::Lanes;
use crate::time::Moment;

/// Short enough for many tries within the shortest timeout of a request.
const MAX_CONFLICT_BACKOFF: Duration = Duration::from_millis(100);

pub(crate) struct Sequencer {
    pub(crate) lanes: Lanes,
    join_mutexes: KeyMutexes,
    /// A follower's lease is shortened by a time on this clock, so it must count a suspend, unlike Tokio's.
    env: Env,
}

impl Default for Sequencer {
    fn default() -> Self {
        Self::new(Arc::new(SystemEnv::new()))
    }
}

impl Sequencer {
    pub(crate) fn new(env: Env) -> Self {
        Self { lanes: Lanes::default(), join_mutexes: KeyMutexes::default(), env }
    }

    pub(crate) fn now(&self) -> Moment {
        self.env.now()
    }

    /// Serializes the joins that are not combined.
    pub(super) fn lock_for_join(&self, key: &str) -> impl Future<Output = Option<OwnedMutexGuard<()>>> {
        self.join_mutexes.lock(key, &self.env)
    }

    /// The delay of a write that has lost `conflicts` races in a row, each of which takes `try_time`. A record accepts one
    /// write per round trip, so immediate retries by N processes would cost N requests for each.
    pub(crate) fn delay_after_conflicts(&self, conflicts: usize, try_time: Duration) -> Duration {
        let tries = match conflicts {
            ..=1 => return Duration::ZERO,
            2 => 8,
            _ => 20,
        };
        (try_time * tries).min(MAX_CONFLICT_BACKOFF) * self.env.random().to_le_bytes()[0].into() / 255
    }

    /// Takes that delay after a try that began at `started`.
    pub(crate) async fn back_off_after_conflicts(&self, conflicts: usize, started: Moment) {
        let now = self.now();
        let delay = self.delay_after_conflicts(conflicts, now.since(started));
        // An operator's call on custom cells gets here in a forked child, where this environment's keeper does not.
        if !delay.is_zero() && !self.env.is_forked() && self.env.start_executor().is_ok() {
            self.env.sleep_until(now + delay).await;
        }
    }
}
