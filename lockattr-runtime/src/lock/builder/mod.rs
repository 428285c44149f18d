//! The request for a lock that callers build.

mod taking;

use std::panic::Location;
use std::time::Duration;

use super::locker::Locker;
use crate::error::Locked;
use crate::options::{LockOptions, OnLost, Wait};

/// A request for a lock. It does nothing until it is awaited with [`acquire`](Self::acquire),
/// [`try_acquire`](Self::try_acquire) or [`run`](Self::run).
#[derive(Clone, Debug)]
#[must_use = "a request does nothing until it is awaited with `acquire`, `try_acquire` or `run`"]
pub struct LockBuilder {
    locker: Locker,
    keys: Vec<Locked>,
    options: LockOptions,
    /// Where the caller made the request.
    place: &'static Location<'static>,
}

impl Locker {
    /// Starts a request for `key`, which is used unchanged: 1 byte to 64 KiB, without control characters.
    #[must_use = "a request does nothing until it is awaited with `acquire`, `try_acquire` or `run`"]
    #[track_caller]
    pub fn lock(&self, key: impl AsRef<str>) -> LockBuilder {
        LockBuilder::new(self.clone(), vec![Locked::plain(key.as_ref())])
    }

    /// Starts one request for several keys: it takes all of them or none. There may be at most 64, in any
    /// order, and duplicates count once.
    #[must_use = "a request does nothing until it is awaited with `acquire`, `try_acquire` or `run`"]
    #[track_caller]
    pub fn lock_many<K: AsRef<str>>(&self, keys: impl IntoIterator<Item = K>) -> LockBuilder {
        LockBuilder::new(self.clone(), keys.into_iter().map(|key| Locked::plain(key.as_ref())).collect())
    }
}

impl LockBuilder {
    #[track_caller]
    pub(crate) fn new(locker: Locker, keys: Vec<Locked>) -> Self {
        Self { locker, keys, options: LockOptions::default(), place: Location::caller() }
    }

    /// Uses a set of options that is kept elsewhere, such as in the program's configuration. It replaces every
    /// option of this request, also those that were set before and those that `options` leaves at their
    /// defaults. What is set after it applies on top.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::{LockError, LockOptions, Locker, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let mut patient = LockOptions::default();
    /// patient.expires = Duration::from_secs(10);
    /// patient.wait = Duration::from_secs(5).into();
    ///
    /// let locker = Locker::new(MemoryStore::new());
    /// let invoice = locker.lock("invoice:7").options(patient.clone()).acquire().await?;
    /// let report = locker.lock("report").options(patient).max_hold(Duration::from_mins(5)).acquire().await?;
    /// # assert!(invoice.remaining() < Duration::from_secs(11) && report.is_held());
    /// # Ok(()) }
    /// ```
    pub fn options(mut self, options: LockOptions) -> Self {
        self.options = options;
        self
    }

    /// How long the store keeps the lock without a renewal: 100 ms to 24 h. 60 s by default.
    ///
    /// After a crash, others get the lock only when this time has passed, so a shorter one is better. While
    /// the lock is held, it is renewed each time a third of this has passed.
    pub fn expires(mut self, expires: Duration) -> Self {
        self.options.expires = expires;
        self
    }

    /// How long to wait while others hold it: a [`Duration`], or [`Wait::Forever`]. By default zero, which
    /// means one attempt.
    pub fn wait(mut self, wait: impl Into<Wait>) -> Self {
        self.options.wait = wait.into();
        self
    }

    /// Whether the lock is renewed while it is held. True by default. Without renewal it is lost
    /// after nine tenths of `expires`, so that the body is gone when the next holder begins.
    pub fn renew(mut self, renew: bool) -> Self {
        self.options.renew = renew;
        self
    }

    /// What [`run`](Self::run) does with its body when the lock is lost. [`OnLost::Cancel`] by default.
    pub fn on_lost(mut self, on_lost: OnLost) -> Self {
        self.options.on_lost = on_lost;
        self
    }

    /// Keeps the key taken until this long after the grant, even if the lock is released sooner. This does
    /// not apply after a loss, and after a crash the key is free when the lease has run out. None by default,
    /// at most 24 h.
    pub fn min_hold(mut self, min_hold: Duration) -> Self {
        self.options.min_hold = Some(min_hold);
        self
    }

    /// Gives the lock up after this long; it then counts as lost. None by default.
    pub fn max_hold(mut self, max_hold: Duration) -> Self {
        self.options.max_hold = Some(max_hold);
        self
    }

    /// Grants the key at most once in each window of this length, by the store's wall clock, even if the work fails. A
    /// second request in the same window waits for the next one, and fails at once if its `wait` ends before that. None by
    /// default; 1 ms to 366 days.
    ///
    /// Windows are counted from 1970 in UTC, so those of 24 hours begin at midnight UTC, unless
    /// [`window_offset`](Self::window_offset) moves them. A holder that crashes has used up its window. This works for one
    /// key only, and only in stores that support it: others return
    /// [`LockError::Unsupported`](crate::LockError::Unsupported).
    ///
    /// An acquisition that fails or is cancelled reopens its window in the background. If the process exits before the
    /// store is reachable again, use [`Locker::reopen`](crate::Locker::reopen).
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let yearly = || locker.lock("billing").once_per(Duration::from_hours(366 * 24)).try_acquire();
    /// assert!(yearly().await?.is_some());
    /// assert!(yearly().await?.is_none());
    /// # Ok(()) }
    /// ```
    pub fn once_per(mut self, window: Duration) -> Self {
        self.options.once_per = Some(window);
        self
    }

    /// Begins the windows of [`once_per`](Self::once_per) so much later: less than a window, zero by default.
    ///
    /// Set it where hosts start a job at the edge of a window. Their clocks differ, so that some come just before the edge
    /// and some just after it: then the job runs twice, and another time not at all. For a job at midnight UTC 12 hours are
    /// right, which put the edge at noon. All requests for the key should say the same.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use std::time::Duration;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// # let locker = Locker::new(MemoryStore::new());
    /// let midnight_job = locker
    ///     .lock("billing")
    ///     .once_per(Duration::from_hours(24))
    ///     .window_offset(Duration::from_hours(12));
    /// assert!(midnight_job.try_acquire().await?.is_some());
    /// # Ok(()) }
    /// ```
    pub fn window_offset(mut self, offset: Duration) -> Self {
        self.options.window_offset = offset;
        self
    }

    /// Whether the key is shared with other readers, and only with those. False by default: one holder has
    /// the key alone.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let one = locker.lock("catalogue").read(true).acquire().await?;
    /// let other = locker.lock("catalogue").read(true).acquire().await?;
    /// assert!(locker.lock("catalogue").try_acquire().await?.is_none());
    /// # Ok(()) }
    /// ```
    ///
    /// Once a request waits to have the key alone, no more readers are let in, so that it does not wait for
    /// ever. Readers that hold the key keep it. If that request is for several keys, this applies to the keys
    /// up to the one it waits for, in byte order. If it gives up, readers may be kept out for up to 2.5
    /// seconds more, but no longer than its [`wait`](Self::wait).
    ///
    /// The record has an entry for each reader and is rewritten at every step, so this is for up to some
    /// hundred readers at a time.
    ///
    /// Stores that cannot share a key return [`LockError::Unsupported`](crate::LockError::Unsupported).
    /// This cannot be combined with [`permits`](Self::permits) or [`once_per`](Self::once_per).
    pub fn read(mut self, read: bool) -> Self {
        self.options.read = read;
        self
    }

    /// How many holders the key may have at once, for example because a service takes no more connections. By
    /// default one holder has the key alone.
    ///
    /// Each holder has its own lease, so the place of a crashed holder is free when that lease has expired.
    /// All requests for the key must say the same number. While the key is held, a request with another
    /// number gets [`LockError::InvalidOptions`](crate::LockError::InvalidOptions) at once, and a
    /// request without `permits` waits until nobody holds the key.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let request = locker.lock("geocoder").permits(2);
    /// let (one, two) = (request.clone().acquire().await?, request.clone().acquire().await?);
    /// assert!(request.clone().try_acquire().await?.is_none());
    /// one.release().await?;
    /// assert!(request.try_acquire().await?.is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// With [`min_hold`](Self::min_hold) it limits a rate: `permits(5)` and a minimum hold of one second
    /// allow five calls a second. The limits of [`read`](Self::read) apply here as well.
    pub fn permits(mut self, permits: u32) -> Self {
        self.options.permits = Some(permits);
        self
    }

    /// Whether a body that already holds these keys enters the lock again, at once and with the same token.
    /// False by default: the request then gets [`LockError::WouldDeadlock`](crate::LockError::WouldDeadlock).
    ///
    /// The store is not asked, and the inner lock uses the lease of the outer one, so of the inner options
    /// only [`on_lost`](Self::on_lost) counts. If that lease is lost, both bodies are stopped. The lock is
    /// given back when the last of its guards ends, whichever that is. A body that [reads](Self::read) the
    /// keys and asks to have them alone is refused.
    ///
    /// The holder is the body that [`run`](Self::run) or the attribute polls, and everything that it awaits.
    /// Other code on its thread does not count, and neither does a task that the body spawns, unless that
    /// runs in [`Held::scope`](crate::Held::scope).
    ///
    /// If the body holds only some of the keys, the others are taken anew. The request waits for them only if
    /// they come after all keys that the body holds, in byte order, so that no two bodies wait for each
    /// other. Otherwise it gets [`LockError::Busy`](crate::LockError::Busy) at once if one of them is taken.
    ///
    /// ```
    /// # extern crate lockattr_runtime as lockattr;
    /// # use lockattr::{Locker, LockError, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), LockError> {
    /// let locker = Locker::new(MemoryStore::new());
    /// let request = locker.lock("account:7").reentrant(true);
    /// let outer = request.clone();
    /// let same = outer
    ///     .run(async |held| {
    ///         let again = request.acquire().await?;
    ///         Ok::<_, LockError>(again.token() == held.token())
    ///     })
    ///     .await??;
    /// assert!(same);
    /// # Ok(()) }
    /// ```
    pub fn reentrant(mut self, reentrant: bool) -> Self {
        self.options.reentrant = reentrant;
        self
    }

    /// The holder's name in the store's record. By default the key as it was written, or the attribute's
    /// template. Of a longer text the store gets the first 255 bytes.
    pub fn label(mut self, label: impl Into<String>) -> Self {
        self.options.label = Some(label.into());
        self
    }

    /// The lock's name: its first key.
    pub(crate) fn locked(&self) -> Locked {
        self.keys.first().cloned().unwrap_or_else(|| Locked::plain(""))
    }

    pub(crate) fn chosen(&self) -> &LockOptions {
        &self.options
    }

    pub(crate) fn locker(&self) -> &Locker {
        &self.locker
    }

    /// The keys as the caller wrote them.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &str> {
        self.keys.iter().map(Locked::key)
    }
}
