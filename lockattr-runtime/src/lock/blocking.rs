//! Locks for code that is not async: the keeper thread takes them, and the caller's thread waits for it.
//!
//! Invariant: the keeper's work for a caller runs in the caller's scope, so that the caller cannot wait for
//! itself.

use std::future::Future;
use std::sync::mpsc;
use std::time::Duration;

use super::builder::LockBuilder;
use super::guard::Guard;
use super::locker::Locker;
use super::on_busy::unless_taken;
use super::scope::{self, Frame};
use crate::error::{LockError, Locked};
use crate::held::Held;

/// A blocking API for synchronous code, created by [`Locker::blocking`].
#[doc(alias = "sync")]
#[derive(Clone, Debug)]
pub struct Blocking {
    locker: Locker,
}

impl Locker {
    /// Returns a blocking API for synchronous code, such as a library callback or a program without an async
    /// runtime.
    ///
    /// Its methods block the current thread. In an async runtime, call them only from `spawn_blocking`:
    /// blocking a worker thread stalls its other tasks, possibly including the lock's holder. Dropping a
    /// [`Guard`] never blocks.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use std::time::Duration;
    /// use lockattr::{LockError, Locker, store::MemoryStore};
    ///
    /// fn main() -> Result<(), LockError> {
    ///     let locker = Locker::new(MemoryStore::new());
    ///     let locks = locker.blocking();
    ///
    ///     let guard = locks.acquire(locker.lock("invoice:7").wait(Duration::from_secs(5)))?;
    ///     guard.check()?;
    ///     locks.release(guard)?;
    ///
    ///     let sum = locks.run(locker.lock("sum"), |held| held.check().map(|()| 1 + 1))??;
    ///     assert_eq!(sum, 2);
    ///     assert_eq!(locks.try_run(locker.lock("sum"), |_| 3)?, Some(3));
    ///     Ok(())
    /// }
    /// ```
    #[must_use]
    pub fn blocking(&self) -> Blocking {
        Blocking { locker: self.clone() }
    }
}

impl Blocking {
    /// Acquires the lock, blocking the current thread. See [`LockBuilder::acquire`].
    ///
    /// # Errors
    ///
    /// Same as [`LockBuilder::acquire`]. Also returns [`LockError::Setup`] if blocking would deadlock: with a
    /// simulated locker, or on the keeper, the background thread that renews leases and runs store callbacks.
    pub fn acquire(&self, request: LockBuilder) -> Result<Guard, LockError> {
        self.wait_for(request.locked(), request.acquire())?
    }

    /// Attempts to acquire the lock once, and returns `None` if it is busy. See [`LockBuilder::try_acquire`].
    ///
    /// # Errors
    ///
    /// Same as [`acquire`](Self::acquire), except for [busy errors](LockError::is_busy).
    pub fn try_acquire(&self, request: LockBuilder) -> Result<Option<Guard>, LockError> {
        self.wait_for(request.locked(), request.try_acquire())?
    }

    /// Releases the lock and blocks until the store responds. See [`Guard::release`].
    ///
    /// # Errors
    ///
    /// Same as [`Guard::release`]. Also returns [`LockError::Setup`] as [`acquire`](Self::acquire) does, in
    /// which case the lock is released in the background.
    #[doc(alias = "unlock")]
    pub fn release(&self, guard: Guard) -> Result<(), LockError> {
        self.wait_for(guard.locked().clone(), guard.release())?
    }

    /// Acquires the lock, runs `body` on the current thread, and releases the lock, even if `body` panics.
    ///
    /// Synchronous code cannot be cancelled, so `body` keeps running if the lock is lost. Call
    /// [`Held::check`] to detect that. As with [`LockBuilder::run`], a nested request for the same key fails
    /// with [`LockError::WouldDeadlock`].
    ///
    /// # Errors
    ///
    /// Same as [`acquire`](Self::acquire). A failed release is logged and does not affect the result.
    pub fn run<T>(&self, request: LockBuilder, body: impl FnOnce(Held) -> T) -> Result<T, LockError> {
        let guard = self.acquire(request)?;
        let held = guard.held();
        let done = Frame::new(held.clone()).scoped(|| body(held));
        // A failure is logged where it happens.
        let _ = self.release(guard);
        Ok(done)
    }

    /// Like [`run`](Self::run), but makes a single attempt and returns `None` if the lock is busy.
    ///
    /// # Errors
    ///
    /// Same as [`run`](Self::run), except for [busy errors](LockError::is_busy).
    pub fn try_run<T>(
        &self,
        request: LockBuilder,
        body: impl FnOnce(Held) -> T,
    ) -> Result<Option<T>, LockError> {
        unless_taken(self.run(request.wait(Duration::ZERO), body))
    }

    /// Runs `work` on the keeper, and waits for it.
    fn wait_for<T: Send + 'static>(
        &self,
        locked: Locked,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, LockError> {
        let env = &self.locker.shared.env;
        if env.is_forked() {
            return Err(LockError::Forked { locked });
        }
        env.may_block().map_err(|reason| LockError::Setup { reason: reason.to_owned() })?;
        let (done, answer) = mpsc::sync_channel(1);
        let work = scope::carried(work);
        env.spawn(Box::pin(async move {
            // The receiver waits below for as long as this runs.
            let _ = done.send(work.await);
        }));
        answer.recv().map_err(|_| LockError::Setup {
            reason: "cannot wait for the lock because the keeper thread has exited; restart the process"
                .to_owned(),
        })
    }
}

impl LockBuilder {
    /// Acquires the lock, blocking the current thread. In an async runtime, call this only from
    /// `spawn_blocking`.
    ///
    /// Dropping the guard releases the lock in the background without blocking. See
    /// [`Locker::blocking`](crate::Locker::blocking) for the full blocking API, including a release that
    /// waits for the store.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// use std::time::Duration;
    /// use lockattr::{LockError, Locker, store::MemoryStore};
    ///
    /// fn main() -> Result<(), LockError> {
    ///     let locker = Locker::new(MemoryStore::new());
    ///     let guard = locker.lock("invoice:7").wait(Duration::from_secs(5)).acquire_blocking()?;
    ///     // … the work …
    ///     guard.check()
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Same as [`Blocking::acquire`](crate::Blocking::acquire).
    #[doc(alias = "blocking_lock")]
    pub fn acquire_blocking(self) -> Result<Guard, LockError> {
        self.locker().blocking().acquire(self)
    }
}
