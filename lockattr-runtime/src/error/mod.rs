//! What can go wrong with a lock, as a caller sees it.
//!
//! Invariant: busy, lost and store failure are different variants, and none is ever turned into another.
//! Texts show the template a key came from, never the rendered key.

mod for_tests;
mod locked;
mod meaning;
mod reasons;
mod store;
#[cfg(test)]
mod tests;
mod text;
mod window;

use std::fmt;
use std::panic::Location;
use std::sync::Arc;
use std::time::Duration;

pub use self::locked::Locked;
pub use self::reasons::{LossCause, Step, UsedWindow};
pub(crate) use self::store::Duty;
pub use self::store::StoreError;
pub(crate) use self::text::causes;
pub(crate) use self::window::{MAY_BE_USED, REOPENING, window_may_be_used};
use crate::lease::Holder;

/// Why a lock was not taken, or not kept.
///
/// The text says it all on one line, causes included, for logs and for the developer. It names what was locked by its
/// template; [`LockError::key`] gives the rendered key.
///
/// # What a client of a service may see
///
/// [`LockError::http_status`] gives the status. Send it with words of your own, not with the text: that may name the
/// holder's host and process, addresses of servers, tables and places in the source code.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum LockError {
    /// Others held it for the whole wait, or its window of `once_per` is used up. Nothing is held.
    #[error("{}", text::busy(locked, *waited, holder.as_deref(), used_window.as_deref()))]
    #[non_exhaustive]
    Busy {
        /// What was to be locked.
        locked: Locked,
        /// How long the caller waited.
        waited: Duration,
        /// The holder, where the store knows it.
        holder: Option<Arc<Holder>>,
        /// The window, if nobody holds the key and only that keeps it.
        used_window: Option<Arc<UsedWindow>>,
    },
    /// It was held, and then no longer. With `on_lost = cancel` the body was stopped before this came back.
    #[error(
        "{locked} is no longer held: it was lost after {held_for:.1?}, since {cause}; another holder may have run since, so check what was done before trying again"
    )]
    #[non_exhaustive]
    Lost {
        /// What was locked.
        locked: Locked,
        /// Why it was lost.
        cause: LossCause,
        /// How long it was held.
        held_for: Duration,
    },
    /// The store failed. It says nothing about whether others hold the lock.
    #[error("{}", text::store_failed(locked, *step, store, source))]
    #[non_exhaustive]
    Store {
        /// What was to be locked; for a step that is about no key, the address, table or prefix that it is about.
        locked: Locked,
        /// The step that failed.
        step: Step,
        /// The store's name.
        store: &'static str,
        /// What the store said. The error's text has it already, so [`Error::source`](std::error::Error::source) gives
        /// nothing.
        // A raw name: `thiserror` would take the field for the error's `source()`, and printers of error chains would
        // repeat it.
        r#source: Arc<StoreError>,
    },
    /// The enclosing body holds the same key: waiting for it could never end.
    #[error(
        "acquiring {locked} at {place} would never end: the body that is running already holds it as {outer}, taken at {outer_place}; {}",
        text::way_out(*is_shared)
    )]
    #[non_exhaustive]
    WouldDeadlock {
        /// What was to be locked.
        locked: Locked,
        /// Where that was asked for.
        place: &'static Location<'static>,
        /// What the enclosing body holds it as.
        outer: Locked,
        /// Where the enclosing body took it.
        outer_place: &'static Location<'static>,
        /// Whether the enclosing body shares the key with others, and this asks for more than it has.
        is_shared: bool,
    },
    /// The key cannot be locked; the store was not asked.
    #[error("{locked} cannot be locked: the key {reason}")]
    #[non_exhaustive]
    InvalidKey {
        /// What was to be locked.
        locked: Locked,
        /// What is wrong with it.
        reason: &'static str,
    },
    /// The options contradict each other or a limit, and the store was not asked; or they contradict those of the
    /// callers that share the key at the moment. Nothing is held.
    #[error("{locked} cannot be locked with these options: {reason}")]
    #[non_exhaustive]
    InvalidOptions {
        /// What was to be locked.
        locked: Locked,
        /// What is wrong with them.
        reason: String,
    },
    /// The store cannot do this; it was not asked, and no weaker lock was taken.
    #[error("{}", text::unsupported(locked, feature, store))]
    #[non_exhaustive]
    Unsupported {
        /// What was to be locked.
        locked: Locked,
        /// What was asked for.
        feature: &'static str,
        /// The store's name.
        store: &'static str,
    },
    /// A transaction was to pin a lock whose record is not where the transaction is. The lock may well be held.
    #[error("{locked} is not pinned: {reason}; roll the transaction back")]
    #[non_exhaustive]
    NotPinned {
        /// What is locked.
        locked: Locked,
        /// Where the record is, and what to do.
        reason: String,
    },
    /// No locker is installed in this process.
    #[error(
        "{locked} cannot be locked: no locker is installed; add `lockattr::install(lockattr::Locker::connect(\"memory:\").await?);` with your store's URL to the start of `main`, or give the attribute `locker = ..`"
    )]
    #[non_exhaustive]
    NotInstalled {
        /// What was to be locked.
        locked: Locked,
    },
    /// A URL or a setting of a locker is wrong.
    #[error("the locker cannot be used: {reason}")]
    #[non_exhaustive]
    Setup {
        /// What is wrong, and what to do.
        reason: String,
    },
    /// Too many tasks of this process wait for locks already.
    #[error(
        "{locked} was not waited for: {waiting} tasks of this process wait already, which is the limit; raise `max_waiters`, or send less"
    )]
    #[non_exhaustive]
    QueueFull {
        /// What was to be locked.
        locked: Locked,
        /// How many wait.
        waiting: usize,
    },
    /// The locker is being shut down and takes no new locks.
    #[error("{locked} was not locked: the locker is shutting down")]
    #[non_exhaustive]
    ShuttingDown {
        /// What was to be locked.
        locked: Locked,
    },
    /// This process is a fork of the one that made the locker, and has neither its threads nor its connections.
    #[error(
        "{locked} cannot be used here: this process was forked after the locker was made; make a new locker in the child"
    )]
    #[non_exhaustive]
    Forked {
        /// What was to be locked.
        locked: Locked,
    },
}

/// The same text as `Display`: a `main` that returns the error prints this one.
impl fmt::Debug for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl LockError {
    /// A step for `what` at the store of the name `store` has failed.
    pub(crate) fn of_store(what: &str, step: Step, store: &'static str, source: StoreError) -> Self {
        Self::Store { locked: Locked::plain(what), step, store, source: Arc::new(source) }
    }
}
