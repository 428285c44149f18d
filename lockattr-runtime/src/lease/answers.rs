//! What a store answers.
//!
//! Invariant: no variant ever gets another field, since stores of other authors spell the variants out. Whatever else
//! there is to say comes as a variant or a method.

use std::sync::Arc;
use std::time::Duration;

use super::{FencingToken, Holder, Mode};

/// A store's answer to [`Store::acquire`](crate::store::Store::acquire).
///
/// No variant ever gets another field: a later version adds variants and methods.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use std::time::Duration;
///
/// use lockattr::lease::{Acquired, FencingToken};
///
/// let answer = Acquired::granted(FencingToken::new(7), Duration::from_secs(60));
/// assert!(matches!(answer, Acquired::Granted { remaining, .. } if !remaining.is_zero()));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acquired {
    /// The key is this owner's. A repeated request of the same live owner gets the same token again.
    Granted {
        /// The first token of the block.
        token: FencingToken,
        /// How long the lease lasts, counted from when the store handled the request: for a new lease its ttl, or at most
        /// 10 milliseconds less. A repeated request does not extend it.
        remaining: Duration,
    },
    /// Another owner has the key, a minimum hold keeps it, or its window is used up.
    Taken {
        /// How long until it may be free, lock delay included; zero when that is not known.
        remaining: Duration,
        /// The holder, if the store knows it.
        holder: Option<Arc<Holder>>,
        /// Whether the store has put this owner into its queue.
        queued: bool,
    },
    /// Others share the key in a mode that leaves no place for this request, however long it waits for one of
    /// them to leave. They are readers and this request asks for a permit, or the reverse, or they say
    /// another number of permits.
    OtherMode {
        /// How they hold it.
        mode: Mode,
        /// One of the holders, if the store knows it.
        holder: Option<Arc<Holder>>,
    },
    /// This owner's own lease is over: released, forced or expired. It can never be granted again.
    Spent,
}

impl Acquired {
    /// [`Granted`](Self::Granted), with the first token of the block and the time that the lease lasts.
    #[must_use]
    pub const fn granted(token: FencingToken, remaining: Duration) -> Self {
        Self::Granted { token, remaining }
    }

    /// [`Taken`](Self::Taken), without a place in a queue.
    #[must_use]
    pub const fn taken(remaining: Duration, holder: Option<Arc<Holder>>) -> Self {
        Self::Taken { remaining, holder, queued: false }
    }

    /// [`Taken`](Self::Taken), with a place in the store's queue: for [`Store::join`](crate::store::Store::join).
    #[must_use]
    pub const fn queued(remaining: Duration, holder: Option<Arc<Holder>>) -> Self {
        Self::Taken { remaining, holder, queued: true }
    }

    /// [`OtherMode`](Self::OtherMode): the holders share the key in `mode`.
    #[must_use]
    pub const fn other_mode(mode: Mode, holder: Option<Arc<Holder>>) -> Self {
        Self::OtherMode { mode, holder }
    }
}

/// A store's answer to [`Store::renew`](crate::store::Store::renew).
///
/// No variant ever gets another field: a later version adds variants and methods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Renewed {
    /// Still this owner's.
    Renewed {
        /// How long the lease lasts, counted from when the store handled the request. It is never less than
        /// before the renewal.
        remaining: Duration,
    },
    /// No longer this owner's: expired, released, forced, or taken by another.
    Lost,
}

impl Renewed {
    /// [`Renewed`](Self::Renewed), with the time that the lease lasts.
    #[must_use]
    #[expect(clippy::self_named_constructors, reason = "constructors have the names of their variants")]
    pub const fn renewed(remaining: Duration) -> Self {
        Self::Renewed { remaining }
    }
}

/// A store's answer to [`Store::release`](crate::store::Store::release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Released {
    /// It was this owner's and is free now, or kept for the rest of its minimum hold.
    Released,
    /// It had been released before, and nobody has had the key since.
    AlreadyReleased,
    /// It is not this owner's, or no longer: its lease has expired and another owner has had the key.
    NotHeld,
}

/// A store's answer to [`Store::acquire_many`](crate::store::Store::acquire_many).
///
/// No variant ever gets another field: a later version adds variants and methods.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum AcquiredMany {
    /// All keys are this owner's.
    Granted {
        /// A token for each lease, in the order asked.
        tokens: Vec<FencingToken>,
        /// The shortest time any of them lasts.
        remaining: Duration,
    },
    /// The lease at `index` was taken; none is held.
    Taken {
        /// Which lease of the list.
        index: usize,
        /// As in [`Acquired::Taken`].
        remaining: Duration,
        /// As in [`Acquired::Taken`].
        holder: Option<Arc<Holder>>,
    },
    /// The lease at `index` is shared in another way; none is held.
    OtherMode {
        /// Which lease of the list.
        index: usize,
        /// As in [`Acquired::OtherMode`].
        mode: Mode,
        /// As in [`Acquired::OtherMode`].
        holder: Option<Arc<Holder>>,
    },
    /// The lease at `index` is over for this owner; none is held.
    Spent {
        /// Which lease of the list.
        index: usize,
    },
}

impl AcquiredMany {
    /// [`Granted`](Self::Granted), with a token for each lease and the shortest time that any of them lasts.
    #[must_use]
    pub const fn granted(tokens: Vec<FencingToken>, remaining: Duration) -> Self {
        Self::Granted { tokens, remaining }
    }

    /// [`Taken`](Self::Taken): the lease at `index` of the list was taken.
    #[must_use]
    pub const fn taken(index: usize, remaining: Duration, holder: Option<Arc<Holder>>) -> Self {
        Self::Taken { index, remaining, holder }
    }

    /// [`OtherMode`](Self::OtherMode): the holders share the key of the lease at `index` in `mode`.
    #[must_use]
    pub const fn other_mode(index: usize, mode: Mode, holder: Option<Arc<Holder>>) -> Self {
        Self::OtherMode { index, mode, holder }
    }

    /// [`Spent`](Self::Spent): the lease at `index` of the list is over for its owner.
    #[must_use]
    pub const fn spent(index: usize) -> Self {
        Self::Spent { index }
    }
}

/// A store's answer to [`Store::force_release`](crate::store::Store::force_release).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Forced {
    /// The lease with that token is over; its owner can neither renew nor come back.
    Released,
    /// The record has another token, or nobody holds it: nothing was changed.
    Changed,
}

/// The outcome of [`Locker::reopen`](crate::Locker::reopen) and [`Store::reopen`](crate::store::Store::reopen).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reopened {
    /// The key's last grant no longer counts against any `once_per` window.
    Reopened,
    /// Nothing changed: the key has no record, or has not been granted since it was last reopened.
    NotUsed,
    /// Nothing changed: the key is held, is kept by a minimum hold, or has been granted again meanwhile.
    Taken,
    /// The store cannot reopen windows. A locker reports this as
    /// [`LockError::Unsupported`](crate::LockError::Unsupported).
    Unsupported,
}
