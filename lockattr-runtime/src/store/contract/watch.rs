//! Notifications that a store pushes to a process: keys that may be free, and queue grants.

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
    inline_handler: Arc<OnceLock<Box<InlineHandler>>>,
}

type PollWake = dyn FnMut(&mut Context<'_>) -> Poll<Option<Wake>> + Send;
/// Handles a notification on the thread that received it, or returns it as `Err` for delivery through the stream.
pub(crate) type InlineHandler = dyn Fn(Wake) -> Result<(), Wake> + Send + Sync;

impl Watch {
    /// Creates a stream from a poll function, which returns `None` to end it.
    #[must_use]
    pub fn new(poll: impl FnMut(&mut Context<'_>) -> Poll<Option<Wake>> + Send + 'static) -> Self {
        Self { poll: Box::new(poll), number: 0, inline_handler: Arc::default() }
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

    /// Supplies the `OnceLock` in which [`Watch::set_inline_handler`] stores its handler. The store keeps a clone,
    /// through which it calls the handler.
    pub(crate) fn with_inline_handler_storage(
        self,
        inline_handler: Arc<OnceLock<Box<InlineHandler>>>,
    ) -> Self {
        Self { inline_handler, ..self }
    }

    /// Makes the store call `handler` for each notification on the thread that receives it, if the store supports that.
    /// The stream then yields only the notifications that `handler` returns as `Err`.
    pub(crate) fn set_inline_handler(
        &self,
        handler: impl Fn(Wake) -> Result<(), Wake> + Send + Sync + 'static,
    ) {
        self.inline_handler.set(Box::new(handler)).ok();
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Watch")
    }
}
