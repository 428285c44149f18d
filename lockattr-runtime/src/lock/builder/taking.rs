//! The ends of a request: how the caller takes the lock.
//!
//! Invariant: a result of the caller's own body is never taken for an answer about the lock.

use std::time::Duration;

use super::LockBuilder;
use crate::error::LockError;
use crate::held::Held;
use crate::lock::guard::Guard;
use crate::lock::on_busy::unless_taken;

impl LockBuilder {
    /// Takes the lock. If the future is dropped before it is ready, nothing stays held.
    ///
    /// # Errors
    ///
    /// [`LockError::Busy`] if others held the lock for the whole wait, and [`LockError::Store`] if the store
    /// failed. [`LockError::InvalidKey`] and [`LockError::InvalidOptions`] come before the store is asked.
    /// [`LockError`] lists the others.
    pub async fn acquire(self) -> Result<Guard, LockError> {
        let Self { locker, keys, options, place } = self;
        locker.enter(keys, options, place).await
    }

    /// Takes the lock if it is free: one attempt, whatever `wait` says. `None` if others hold it.
    ///
    /// It is `None` as well where the body around the call holds the lock, unless the request is
    /// [`reentrant`](Self::reentrant). The call can then never get it there, so the log has a warning, once for each
    /// place.
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire), except those for which [`LockError::is_busy`] is true.
    pub async fn try_acquire(self) -> Result<Option<Guard>, LockError> {
        unless_taken(self.wait(Duration::ZERO).acquire().await)
    }

    /// Takes the lock and runs `body` under it. The lock is given back when the body ends or panics, or when
    /// this future is dropped. If the lock is lost, the body is dropped at its next await point, unless
    /// [`on_lost`](Self::on_lost) says otherwise.
    ///
    /// Inside the body, another request for the same key gets [`LockError::WouldDeadlock`] at once, unless
    /// that request is [`reentrant`](Self::reentrant).
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let sum = locker.lock("sum").run(async |_held| 1 + 1).await?;
    /// assert_eq!(sum, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire), and [`LockError::Lost`] if the body was stopped. The result of
    /// the body itself is in the `Ok`. A failed release is logged and does not change the result.
    pub async fn run<T>(self, body: impl AsyncFnOnce(Held) -> T) -> Result<T, LockError> {
        let mut guard = self.acquire().await?;
        let done = {
            let mut body = std::pin::pin!(body(guard.held()));
            std::future::poll_fn(|cx| guard.poll_body(body.as_mut(), cx)).await
        };
        // A failure is logged where it happens.
        let _ = guard.release().await;
        done
    }

    /// Runs `body` under the lock if that is free: one attempt, whatever `wait` says. `None` if others hold it,
    /// and `body` is then dropped unused. Otherwise this is [`run`](Self::run).
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let count = || locker.lock("report").try_run(async |_held| 3);
    ///
    /// assert_eq!(count().await?, Some(3));
    /// let guard = locker.lock("report").acquire().await?;
    /// assert_eq!(count().await?, None);
    /// # guard.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run), except those for which [`LockError::is_busy`] is true.
    pub async fn try_run<T>(self, body: impl AsyncFnOnce(Held) -> T) -> Result<Option<T>, LockError> {
        unless_taken(self.wait(Duration::ZERO).run(body).await)
    }
}
