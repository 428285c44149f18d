//! Operator commands: pausing and resuming a job.

use std::time::Duration;

use super::admin::check_key;
use super::locker::Locker;
use crate::error::{LockError, Locked, PAUSE_FEATURE_NAME, Step};
use crate::lease::Paused;
use crate::store::contract::{AdminAction, Administered};

const MAX_PAUSE: Duration = Duration::from_hours(366 * 24);

impl Locker {
    /// Keeps every process from acquiring the key of a [`once_per`](crate::LockBuilder::once_per) job for `time`.
    ///
    /// This makes one attempt, so check the result: a job cannot be paused before its first run, while it runs, or in its
    /// minimum hold. Pausing again replaces the end.
    ///
    /// A call that comes meanwhile runs when the pause ends, if its `wait` and its window allow. Otherwise its error
    /// [`is_paused`](LockError::is_paused). A recorded success stays. A run whose lease has expired is recorded as failed
    /// if it had `rerun_failed`, and as force-released otherwise. It can no longer report a late success, and after the
    /// pause no `lock_delay` applies to it. Redis forgets which process made the last run.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::{Locker, LockError, lease::Paused, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// # let locker = Locker::new(MemoryStore::new());
    /// let day = Duration::from_hours(24);
    /// locker.lock("billing").once_per(day).acquire().await?.release().await?;
    ///
    /// assert_eq!(locker.pause("billing", 7 * day).await?, Paused::Changed);
    /// assert_eq!(locker.resume("billing").await?, Paused::Changed);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`resume`](Self::resume). Also returns [`LockError::InvalidOptions`] if `time` is zero or above 366 days.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the job may or may not have been paused.
    #[doc(alias = "suspend", alias = "disable")]
    pub async fn pause(&self, key: &str, time: Duration) -> Result<Paused, LockError> {
        if time.is_zero() || time > MAX_PAUSE {
            let reason = "a pause must be longer than zero and at most 366 days".to_owned();
            return Err(LockError::InvalidOptions { locked: Locked::from_key(key), reason });
        }
        self.set_pause(key, time).await
    }

    /// Ends the [`pause`](Self::pause) of `key`. It never ends a lease or a minimum hold.
    ///
    /// # Errors
    ///
    /// Same as [`inspect`](Self::inspect), but nothing is retried. Also returns [`LockError::Unsupported`] if the store
    /// cannot pause jobs, as with a [`Quorum`](crate::store::Quorum).
    pub async fn resume(&self, key: &str) -> Result<Paused, LockError> {
        self.set_pause(key, Duration::ZERO).await
    }

    async fn set_pause(&self, key: &str, time: Duration) -> Result<Paused, LockError> {
        check_key(key)?;
        for stored in self.candidate_store_keys(key) {
            let request = || self.inner.store.administer(&stored, AdminAction::Pause(time));
            match self.send_admin_request(key, Step::Pause, request).await?.and_then(Administered::paused) {
                Some(Paused::NoWindow) => {}
                paused => return paused.ok_or_else(|| self.unsupported(key, PAUSE_FEATURE_NAME)),
            }
        }
        Ok(Paused::NoWindow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;

    async fn locker_after_run(key: &str) -> Locker {
        let locker = Locker::new(MemoryStore::new()).prefix("app:").unwrap();
        let run = locker.lock(key).once_per(Duration::from_secs(3600)).acquire().await.unwrap();
        run.release().await.unwrap();
        locker
    }

    #[tokio::test]
    async fn a_time_out_of_range_changes_nothing() {
        let locker = locker_after_run("k").await;
        assert_eq!(locker.pause("k", Duration::from_secs(31_622_400)).await.unwrap(), Paused::Changed);

        for seconds in [0, 31_622_401] {
            let error = locker.pause("k", Duration::from_secs(seconds)).await.unwrap_err();
            assert!(matches!(error, LockError::InvalidOptions { .. }), "{error}");
        }
        assert_eq!(locker.resume("k").await.unwrap(), Paused::Changed);
    }

    #[tokio::test]
    async fn a_long_key_resumes_by_its_listed_form() {
        let long = "x".repeat(300);
        let locker = locker_after_run(&long).await;
        assert_eq!(locker.pause(&long, MAX_PAUSE).await.unwrap(), Paused::Changed);

        let listed = locker.list("", None, 10).await.unwrap().remove(0);
        assert_eq!(locker.resume(&listed.key).await.unwrap(), Paused::Changed);
    }
}
