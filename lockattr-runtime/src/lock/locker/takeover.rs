//! The settings of takeover.

use std::fs::File;
use std::io;
use std::path::PathBuf;

use super::Locker;
use crate::journal::Journal;
use crate::lock::engine::journaling::TakeoverSetting;
use crate::lock::engine::takeover::get_or_create_journal;

const DIRECTORY_VARIABLE: &str = "LOCKATTR_TAKEOVER_DIR";

impl Locker {
    /// Frees the locks of a dead process on this machine at once, instead of when they expire. Linux only.
    ///
    /// Each process lists its leases in a file in `directory`, on which it holds an OS lock. A caller that finds a key
    /// busy releases the leases in files whose lock is gone. The processes need the same directory, user and store URL.
    /// If the directory cannot be created or used, a warning is logged and leases expire as usual.
    ///
    /// **A write that the dead process had already sent may land after the takeover, and its child processes may still
    /// run.** See [`share_takeover_lock`](Self::share_takeover_lock), and `lockattr::guide::operations` for other
    /// remedies. Tickets, and locks with `renew = false` or a [`lock_delay`](Self::lock_delay), are never taken over.
    /// A request that is still on its way to the store during the takeover also leaves a lock that has to expire.
    ///
    /// This overrides the environment variable `LOCKATTR_TAKEOVER_DIR`, which overrides `SqliteOptions::takeover`. An
    /// empty path is ignored. The setting applies to all clones, and the directory cannot change after the first lock.
    ///
    /// ```no_run
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::connect("redis://localhost").await?.takeover_dir("/run/app/locks");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn takeover_dir(self, directory: impl Into<PathBuf>) -> Self {
        let directory = directory.into();
        if !directory.as_os_str().is_empty() {
            // The process may change its working directory before the first lock.
            let directory = std::path::absolute(&directory).unwrap_or(directory);
            self.inner.journaling.configure(TakeoverSetting::Requested(directory));
        }
        self
    }

    /// Turns [takeover](Self::takeover_dir) off, even if the environment or the store's options turn it on.
    ///
    /// The setting applies to all clones. Call it before the first lock.
    #[must_use]
    pub fn without_takeover(self) -> Self {
        self.inner.journaling.configure(TakeoverSetting::Off);
        self
    }

    /// Uses the store's own takeover directory, if it has one and nothing else is set. No warning is logged if that is
    /// unusable.
    #[doc(hidden)]
    #[must_use]
    pub fn takeover_by_default(self) -> Self {
        if self.inner.journaling.is_unset()
            && let Some(directory) = self.inner.store.info().internal.directory
        {
            self.inner.journaling.configure(TakeoverSetting::ByDefault(directory));
        }
        self
    }

    /// Returns a file that prevents the [takeover](Self::takeover_dir) of this locker's leases for as long as any
    /// process has it open. They still expire. Returns `None` if takeover is off or unavailable.
    ///
    /// Pass it to a child process that may outlive this one, for example as its standard input. The file is closed on
    /// `exec` unless it is passed explicitly. Its contents allow a reader to release this locker's leases.
    ///
    /// # Errors
    ///
    /// Fails if the file descriptor cannot be duplicated.
    pub fn share_takeover_lock(&self) -> io::Result<Option<File>> {
        // A lazy store may not be open yet, although its URL turns takeover on.
        self.inner.journaling.apply_store_options(&*self.inner.store);
        let journal = get_or_create_journal(&self.inner);
        if journal.is_none() && !self.inner.env.is_forked() {
            // The child gets no file of a later journal, so its leases could be taken over while it runs.
            self.inner.journaling.stop_retrying();
        }
        journal.map(Journal::share_lock).transpose()
    }

    pub(super) fn with_takeover_from_environment(self) -> Self {
        // The memory store's locks end with their process.
        match std::env::var_os(DIRECTORY_VARIABLE).filter(|_| self.inner.store.name() != "memory") {
            Some(directory) => self.takeover_dir(directory),
            None => self,
        }
    }
}
