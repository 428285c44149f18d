//! The options of a lock.

use std::time::Duration;

/// How long to wait for a busy lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Wait {
    /// Wait up to this long. Zero makes a single attempt.
    AtMost(Duration),
    /// Wait indefinitely.
    Forever,
}

impl From<Duration> for Wait {
    fn from(limit: Duration) -> Self {
        Self::AtMost(limit)
    }
}

/// What happens to the body when its lock is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum OnLost {
    /// Cancel the body at its next await point and return [`LockError::Lost`](crate::LockError::Lost).
    #[default]
    Cancel,
    /// Let the body continue. It can detect the loss through [`Held`](crate::Held).
    Continue,
}

/// Options for acquiring and holding a lock, with the same defaults as the attribute.
///
/// Apply them with [`LockBuilder::options`](crate::LockBuilder::options). The builder method of the same name
/// documents each field in detail.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[allow(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct LockOptions {
    /// The lease duration (TTL), from 100 ms to 24 h. Defaults to 60 s.
    pub expires: Duration,
    /// How long to wait for a busy lock. Defaults to a single attempt.
    pub wait: Wait,
    /// Whether the lease is renewed automatically. Defaults to `true`.
    pub renew: bool,
    /// What happens to the body if the lock is lost. Defaults to [`OnLost::Cancel`].
    pub on_lost: OnLost,
    /// The minimum time for which the key is reserved after it is acquired. Defaults to `None`.
    pub min_hold: Option<Duration>,
    /// The maximum time for which the lock may be held. Defaults to `None`.
    pub max_hold: Option<Duration>,
    /// The length of the window in which the key is granted at most once. Defaults to `None`.
    pub once_per: Option<Duration>,
    /// The offset of the `once_per` windows from the Unix epoch. Defaults to zero.
    pub window_offset: Duration,
    /// Whether only a successful run uses the `once_per` window and starts `min_hold`. Defaults to `false`.
    pub rerun_failed: bool,
    /// Whether to acquire a shared read lock. Defaults to `false`.
    pub read: bool,
    /// The number of semaphore permits, at least 1. Defaults to `None`, an exclusive lock.
    pub permits: Option<u32>,
    /// Whether a body that already holds the keys may reenter the lock. Defaults to `false`.
    pub reentrant: bool,
    /// The label that describes the holder in the store. Defaults to the key template.
    pub label: Option<String>,
    /// Set by `lead`, for which an endless wait is normal.
    pub(crate) is_campaign: bool,
}

impl Default for LockOptions {
    fn default() -> Self {
        Self {
            expires: Duration::from_secs(60),
            wait: Wait::AtMost(Duration::ZERO),
            renew: true,
            on_lost: OnLost::Cancel,
            min_hold: None,
            max_hold: None,
            once_per: None,
            window_offset: Duration::ZERO,
            rerun_failed: false,
            read: false,
            permits: None,
            reentrant: false,
            label: None,
            is_campaign: false,
        }
    }
}
