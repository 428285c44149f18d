//! What a store tells a process without being asked: that a key may be free, and what its queue has granted.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use crate::lease::Turn;

/// A message of a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wake {
    /// This key may be free.
    Freed(Arc<str>),
    /// Some messages were missed: any key may be free, or wanted.
    Missed,
    /// An owner that waited in the store's queue has the key. This is not a hint: a receiver that cannot use the lease
    /// must release it.
    Granted(Turn),
    /// Other callers have begun to wait in the queue for this key.
    Wanted(Arc<str>),
}

/// A stream of messages from a store, see [`Store::watch`](crate::store::Store::watch).
pub struct Watch {
    poll: Box<PollWake>,
    number: u64,
    direct: Arc<OnceLock<Box<Direct>>>,
}

type PollWake = dyn FnMut(&mut Context<'_>) -> Poll<Option<Wake>> + Send;
/// Takes a message at once, on the thread that has received it, or gives it back.
pub(crate) type Direct = dyn Fn(Wake) -> Result<(), Wake> + Send + Sync;

impl Watch {
    /// Makes a stream from a poll function, which ends it with `None`.
    #[must_use]
    pub fn new(poll: impl FnMut(&mut Context<'_>) -> Poll<Option<Wake>> + Send + 'static) -> Self {
        Self { poll: Box::new(poll), number: 0, direct: Arc::default() }
    }

    /// Sets a number that no other watch of the store has. A store with [`Feature::Queue`](crate::store::Feature::Queue) needs
    /// it.
    #[must_use]
    pub fn numbered(self, number: u64) -> Self {
        Self { number, ..self }
    }

    /// The number by which the store's queue addresses its grants to this watch; 0 without a queue.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number
    }

    /// Waits for the next hint; `None` when the stream has ended.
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
