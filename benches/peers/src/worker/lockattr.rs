//! <https://docs.rs/lockattr>

use std::time::Duration;

use lockattr::{Guard, LockError, Locker, Wait};

use super::Contender;
use crate::Failure;
use crate::job::{Job, READERS};

#[derive(Clone)]
pub(super) struct Lockattr {
    locker: Locker,
    expiry: Duration,
}

impl Contender for Lockattr {
    type Held = Guard;

    async fn connect(url: &str, expiry: Duration) -> Result<Self, Failure> {
        Ok(Self { locker: Locker::connect(url).await?, expiry })
    }

    async fn lock(&self, key: &str) -> Result<Guard, Failure> {
        Ok(self.locker.lock(key).expires(self.expiry).wait(Wait::Forever).acquire().await?)
    }

    async fn lock_within(&self, key: &str, limit: Duration) -> Result<Option<Guard>, Failure> {
        match self.locker.lock(key).expires(self.expiry).wait(limit).acquire().await {
            Err(LockError::Busy { .. }) => Ok(None),
            outcome => Ok(Some(outcome?)),
        }
    }

    async fn share(
        &self,
        job: &Job,
        key: &str,
        _task: u64,
        limit: Duration,
    ) -> Result<Option<Guard>, Failure> {
        let lock = self.locker.lock(key).expires(self.expiry).wait(limit);
        let lock = if job.holders == READERS { lock.read(true) } else { lock.permits(job.holders) };
        match lock.acquire().await {
            Err(LockError::Busy { .. }) => Ok(None),
            outcome => Ok(Some(outcome?)),
        }
    }

    fn is_lost(held: &Guard) -> bool {
        !held.is_held()
    }

    async fn unlock(&self, held: Guard) -> Result<(), Failure> {
        Ok(held.release().await?)
    }
}
