//! One error of each kind, for tests of code that handles them: their fields are not open to other crates.

use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

use super::{LockError, Locked, LossCause, Step, StoreError};

/// Errors for tests of code that handles them.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use lockattr::LockError;
/// use lockattr::store::StoreError;
///
/// /// What an application does about errors.
/// fn is_worth_an_alarm(error: &LockError) -> bool {
///     !error.is_busy()
/// }
///
/// assert!(!is_worth_an_alarm(&LockError::busy("k")));
/// assert!(is_worth_an_alarm(&LockError::store("k", StoreError::refused("the disk is full"))));
/// ```
impl LockError {
    /// A [`Busy`](Self::Busy) error for tests of code that handles it.
    #[must_use]
    pub fn busy(key: &str) -> Self {
        Self::Busy { locked: Locked::plain(key), waited: Duration::ZERO, holder: None, used_window: None }
    }

    /// A [`Lost`](Self::Lost) error for tests of code that handles it.
    #[must_use]
    pub fn lost(key: &str, cause: LossCause) -> Self {
        Self::Lost { locked: Locked::plain(key), cause, held_for: Duration::ZERO }
    }

    /// A [`Store`](Self::Store) error, as of an acquisition, for tests of code that handles it.
    #[must_use]
    pub fn store(key: &str, source: StoreError) -> Self {
        Self::Store {
            locked: Locked::plain(key),
            step: Step::Acquire,
            store: "test",
            source: Arc::new(source),
        }
    }

    /// A [`WouldDeadlock`](Self::WouldDeadlock) error for tests of code that handles it.
    #[must_use]
    #[track_caller]
    pub fn would_deadlock(key: &str) -> Self {
        let (locked, place) = (Locked::plain(key), Location::caller());
        Self::WouldDeadlock { outer: locked.clone(), locked, place, outer_place: place, is_shared: false }
    }

    /// An [`InvalidKey`](Self::InvalidKey) error for tests of code that handles it. `reason` goes on after "the key".
    #[must_use]
    pub fn invalid_key(key: &str, reason: &'static str) -> Self {
        Self::InvalidKey { locked: Locked::plain(key), reason }
    }

    /// An [`InvalidOptions`](Self::InvalidOptions) error for tests of code that handles it.
    #[must_use]
    pub fn invalid_options(key: &str, reason: impl Into<String>) -> Self {
        Self::InvalidOptions { locked: Locked::plain(key), reason: reason.into() }
    }

    /// An [`Unsupported`](Self::Unsupported) error for tests of code that handles it.
    #[must_use]
    pub fn unsupported(key: &str, feature: &'static str) -> Self {
        Self::Unsupported { locked: Locked::plain(key), feature, store: "test" }
    }

    /// A [`NotPinned`](Self::NotPinned) error for tests of code that handles it.
    #[must_use]
    pub fn not_pinned(key: &str, reason: impl Into<String>) -> Self {
        Self::NotPinned { locked: Locked::plain(key), reason: reason.into() }
    }

    /// A [`NotInstalled`](Self::NotInstalled) error for tests of code that handles it.
    #[must_use]
    pub fn not_installed(key: &str) -> Self {
        Self::NotInstalled { locked: Locked::plain(key) }
    }

    /// A [`Setup`](Self::Setup) error for tests of code that handles it.
    #[must_use]
    pub fn setup(reason: impl Into<String>) -> Self {
        Self::Setup { reason: reason.into() }
    }

    /// A [`QueueFull`](Self::QueueFull) error for tests of code that handles it.
    #[must_use]
    pub fn queue_full(key: &str, waiting: usize) -> Self {
        Self::QueueFull { locked: Locked::plain(key), waiting }
    }

    /// A [`ShuttingDown`](Self::ShuttingDown) error for tests of code that handles it.
    #[must_use]
    pub fn shutting_down(key: &str) -> Self {
        Self::ShuttingDown { locked: Locked::plain(key) }
    }

    /// A [`Forked`](Self::Forked) error for tests of code that handles it.
    #[must_use]
    pub fn forked(key: &str) -> Self {
        Self::Forked { locked: Locked::plain(key) }
    }
}
