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

/// Takes locks for code outside of async, see [`Locker::blocking`].
#[derive(Clone, Debug)]
pub struct Blocking {
    locker: Locker,
}

impl Locker {
    /// The same locker for code outside of async: a thread of a program without a runtime, a callback of a
    /// library, a command.
    ///
    /// Its methods block the thread until the lock is taken or given back. In an async runtime, call them
    /// only inside `spawn_blocking`. Elsewhere they keep the worker thread from all other tasks, and perhaps
    /// from the one that holds the lock. Dropping a [`Guard`] never blocks.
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
    /// Takes the lock that `request` describes, as [`LockBuilder::acquire`].
    ///
    /// # Errors
    ///
    /// Those of [`LockBuilder::acquire`], and [`LockError::Setup`] where the wait could never end: on the
    /// keeper's own thread, on which stores run their callbacks, and with a simulated locker.
    pub fn acquire(&self, request: LockBuilder) -> Result<Guard, LockError> {
        self.wait_for(request.locked(), request.acquire())?
    }

    /// Takes the lock if it is free, as [`LockBuilder::try_acquire`]; `None` when others hold it.
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire), except those for which [`LockError::is_busy`] is true.
    pub fn try_acquire(&self, request: LockBuilder) -> Result<Option<Guard>, LockError> {
        self.wait_for(request.locked(), request.try_acquire())?
    }

    /// Gives a lock back and waits for the store's answer, as [`Guard::release`].
    ///
    /// # Errors
    ///
    /// Those of [`Guard::release`], and [`LockError::Setup`] as in [`acquire`](Self::acquire); the lock is
    /// then given back in the background.
    pub fn release(&self, guard: Guard) -> Result<(), LockError> {
        self.wait_for(guard.locked().clone(), guard.release())?
    }

    /// Takes the lock, runs `body` on this thread and gives the lock back, also when `body` panics.
    ///
    /// A body that is not async cannot be stopped: if the lock is lost it runs on, and only [`Held::check`]
    /// tells it. Inside the body, a request for the same key gets [`LockError::WouldDeadlock`], as in
    /// [`LockBuilder::run`].
    ///
    /// # Errors
    ///
    /// Those of [`acquire`](Self::acquire). A failed release is logged and does not change the result.
    pub fn run<T>(&self, request: LockBuilder, body: impl FnOnce(Held) -> T) -> Result<T, LockError> {
        let guard = self.acquire(request)?;
        let held = guard.held();
        let done = Frame::new(held.clone()).scoped(|| body(held));
        // A failure is logged where it happens.
        let _ = self.release(guard);
        Ok(done)
    }

    /// Runs `body` under the lock if that is free, as [`LockBuilder::try_run`]; `None` when others hold it.
    /// Otherwise this is [`run`](Self::run).
    ///
    /// # Errors
    ///
    /// Those of [`run`](Self::run), except those for which [`LockError::is_busy`] is true.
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
            reason: "the keeper thread has ended, so the lock cannot be waited for".to_owned(),
        })
    }
}

impl LockBuilder {
    /// Takes the lock for code that is not async, and blocks the thread until it is taken, as
    /// [`Blocking::acquire`](crate::Blocking::acquire). In an async runtime, call it only inside
    /// `spawn_blocking`.
    ///
    /// Dropping the guard gives the lock back in the background and never blocks.
    /// [`Locker::blocking`](crate::Locker::blocking) has the other calls for such code, among them one that waits
    /// until the lock is given back.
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
    /// Those of [`Blocking::acquire`](crate::Blocking::acquire).
    pub fn acquire_blocking(self) -> Result<Guard, LockError> {
        self.locker().blocking().acquire(self)
    }
}
