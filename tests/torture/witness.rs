//! Leases that outlast a server's restart, so that a forgotten one shows.
//!
//! The clients' leases are shorter than most restarts, and few of them are granted in the last moment before a crash.

use std::time::{Duration, Instant};

use lockattr::{Guard, LockError, Locker};
use tokio::runtime::Runtime;

use crate::Failure;
use crate::history::{Event, History, now};
use crate::stores;

/// Longer than any restart, and than the store's recovery after it.
const LEASE: Duration = Duration::from_secs(300);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct Witness {
    holder: Locker,
    rival: Locker,
    /// Whether the leases are read locks.
    is_shared: bool,
    runtime: Runtime,
}

impl Witness {
    pub(crate) fn connect(url: &str, is_shared: bool) -> Result<Self, Failure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let lockers = runtime.block_on(stores::open_lockers(url, 2, Duration::ZERO))?;
        Ok(Self { holder: lockers[0].clone(), rival: lockers[1].clone(), is_shared, runtime })
    }

    /// Runs `crash` as soon as a new key is granted, and records if a rival gets that key afterwards.
    pub(crate) fn hold_across(
        &self,
        history: &History,
        crash: impl FnOnce() -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let key = format!("witness:{}", now());
        let lock = self.holder.lock(&key).read(self.is_shared).expires(LEASE).wait(RECOVERY_TIMEOUT);
        let guard = self.runtime.block_on(lock.acquire())?;
        crash()?;

        let second = self.runtime.block_on(self.try_as_rival(&key))?;
        if second.is_some() {
            history.write(&Event::Forgotten { key });
        }

        for guard in second.into_iter().chain([guard]) {
            // The key is not used again, and a forgotten lease cannot be released.
            self.runtime.block_on(guard.release()).ok();
        }
        Ok(())
    }

    /// Retries until the store has recovered. Returns `None` if the key is held.
    async fn try_as_rival(&self, key: &str) -> Result<Option<Guard>, LockError> {
        let started = Instant::now();
        loop {
            match self.rival.lock(key).wait(Duration::ZERO).acquire().await {
                Err(LockError::Busy { .. }) => return Ok(None),
                Err(LockError::Store { .. }) if started.elapsed() < RECOVERY_TIMEOUT => {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                result => return result.map(Some),
            }
        }
    }
}
