//! What a store tells a process without being asked: that a key may be free, and what its queue has granted.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use crate::lease::Turn;

/// A notification from a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wake {
    /// This key may be free.
    Freed(Arc<str>),
    /// Notifications were missed, so any key may be free or have new waiters.
    Missed,
    /// The key was granted to a queued owner. A receiver that cannot use the lease must release it.
    Granted(Turn),
    /// Other callers have joined the wait queue of this key.
    Wanted(Arc<str>),
}

/// A stream of notifications, returned by [`Store::watch`](crate::store::Store::watch).
pub struct Watch {
    poll: Box<PollWake>,
    number: u64,
    direct: Arc<OnceLock<Box<Direct>>>,
}

type PollWake = dyn FnMut(&mut Context<'_>) -> Poll<Option<Wake>> + Send;
/// Takes a message at once, on the thread that has received it, or gives it back.
pub(crate) type Direct = dyn Fn(Wake) -> Result<(), Wake> + Send + Sync;

impl Watch {
    /// Creates a stream from a poll function, which returns `None` to end it.
    #[must_use]
    pub fn new(poll: impl FnMut(&mut Context<'_>) -> Poll<Option<Wake>> + Send + 'static) -> Self {
        Self { poll: Box::new(poll), number: 0, direct: Arc::default() }
    }

    /// Sets an ID that is unique among the store's watches. Required for
    /// [`Feature::Queue`](crate::store::Feature::Queue).
    #[must_use]
    pub fn numbered(self, number: u64) -> Self {
        Self { number, ..self }
    }

    /// Returns the ID to which the store's queue addresses grants, or 0 if there is no queue.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Receives the next notification, or `None` if the stream has ended.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe. Dropping the future does not lose a notification.
    pub async fn next(&mut self) -> Option<Wake> {
        std::future::poll_fn(|cx| self.poll(cx)).await
    }

    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Option<Wake>> {
        (self.poll)(cx)
    }

    /// `direct` is where [`Watch::take_at_once`] puts its function.
    pub(crate) fn with_direct(self, direct: Arc<OnceLock<Box<Direct>>>) -> Self {
        Self { direct, ..self }
    }

    /// Has the store give its messages to `take` first, if it can. Only what that gives back comes by the stream.
    pub(crate) fn take_at_once(&self, take: impl Fn(Wake) -> Result<(), Wake> + Send + Sync + 'static) {
        self.direct.set(Box::new(take)).ok();
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watch")
    }
}
