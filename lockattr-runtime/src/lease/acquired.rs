//! The response to an acquisition.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use super::{FencingToken, Holder, Mode};

/// The response to [`Store::acquire`](crate::store::Store::acquire). Unless it is a grant, no key was acquired.
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use std::time::Duration;
///
/// use lockattr::FencingToken;
/// use lockattr::store::custom::Acquired;
///
/// let response = Acquired::granted(FencingToken::new(7), Duration::from_secs(60));
/// assert!(matches!(response, Acquired::Granted { remaining, .. } if !remaining.is_zero()));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Acquired {
    /// The owner holds all keys. Repeating the request while the leases are live returns the same tokens.
    #[non_exhaustive]
    Granted {
        /// The first token of the first key's block.
        token: FencingToken,
        /// The same for each further key, in the order of the request.
        later_tokens: Vec<FencingToken>,
        /// The shortest remaining lease time, measured from when the store handled the request. For a new lease this
        /// is the TTL, or up to 10 ms less. Repeating the request does not extend it.
        remaining: Duration,
        /// The previous holder, if its lease expired without being released.
        expired_holder: Option<Arc<Holder>>,
        #[doc(hidden)]
        hints: Hints,
    },
    /// A key is held by another owner, reserved by a minimum hold or paused, or its `once_per` window is used.
    #[non_exhaustive]
    Taken {
        /// The position of that key in the request.
        index: usize,
        /// The time until the key may be free, including the lock delay, or zero if unknown.
        remaining: Duration,
        /// The holder, if the store knows it.
        holder: Option<Arc<Holder>>,
        /// Why the key is unavailable.
        reason: TakenReason,
        /// Whether the owner was added to the store's wait queue.
        queued: bool,
        #[doc(hidden)]
        hints: Hints,
    },
    /// A key is shared in an incompatible mode: readers versus permits. A store that cannot apply each
    /// caller's own permit count may also return it for a different count.
    #[non_exhaustive]
    OtherMode {
        /// The position of that key in the request.
        index: usize,
        /// The mode of the current holders.
        mode: Mode,
        /// One of the holders, if the store knows it.
        holder: Option<Arc<Holder>>,
    },
    /// One of this owner's leases has expired or was released or force-released. The owner cannot acquire that key
    /// again.
    Spent,
}

/// Why a key is [taken](Acquired::Taken). It appears in errors and logs, can end a wait, and tells the caller whether
/// [the work is done](crate::LockError::is_done). It never decides who gets a key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TakenReason {
    /// Another owner holds the key, or no other reason applies. The work is not done.
    Busy,
    /// The key is free, but its [`once_per`](super::Lease::once_per) window is used. Contains the last holder, if known.
    WindowUsed(Option<Arc<Holder>>),
    /// The key was released, and only its minimum hold keeps this request out. For a `once_per` request, use it only if
    /// the window is used too: the caller takes it to mean that the work is done.
    MinHold,
    /// The key is [paused](crate::store::AdminAction::Pause), which never counts as done.
    Paused,
}

/// What only built-in stores add to a response. Boxed, because most responses have none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hints(Option<Box<HintValues>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HintValues {
    pub(crate) blocking_run: Option<BlockingRun>,
    /// How rarely a caller that has waited for long may poll.
    pub(crate) max_poll_interval: Option<Duration>,
    /// The permit count with which the key's holders began, if it is not this request's.
    pub(crate) other_permits: Option<NonZeroU32>,
}

/// The run whose used window or minimum hold rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockingRun {
    /// Whether that run did the request's work.
    pub(crate) is_done: bool,
    /// Whether it was a reader or permit holder, so that the job's outcome is unknown.
    pub(crate) is_used_by_share: bool,
    /// Whether it is recorded as failed.
    pub(crate) has_failed: bool,
    /// The time since it started.
    pub(crate) age: Duration,
    /// The time until the window of the last `once_per` grant ends, or zero.
    pub(crate) window_left: Duration,
}

impl Acquired {
    /// Creates a grant of one key from the block's first token and the remaining lease time.
    #[must_use]
    pub const fn granted(token: FencingToken, remaining: Duration) -> Self {
        Self::Granted { token, later_tokens: Vec::new(), remaining, expired_holder: None, hints: Hints(None) }
    }

    /// Creates a [`Taken`](Self::Taken) response for the first key, and an owner that was not queued.
    #[must_use]
    pub const fn taken(remaining: Duration, holder: Option<Arc<Holder>>, reason: TakenReason) -> Self {
        Self::Taken { index: 0, remaining, holder, reason, queued: false, hints: Hints(None) }
    }

    /// Creates an [`OtherMode`](Self::OtherMode) response for the first key, which is held in `mode`.
    #[must_use]
    pub const fn other_mode(mode: Mode, holder: Option<Arc<Holder>>) -> Self {
        Self::OtherMode { index: 0, mode, holder }
    }

    /// Sets the previous holder of a grant, whose lease expired without being released.
    #[must_use]
    pub fn with_expired_holder(mut self, holder: Option<Arc<Holder>>) -> Self {
        if let Self::Granted { expired_holder, .. } = &mut self {
            *expired_holder = holder;
        }
        self
    }

    /// Sets whether the owner of a [`Taken`](Self::Taken) response is in the store's wait queue.
    #[must_use]
    pub fn with_queued(mut self, is_queued: bool) -> Self {
        if let Self::Taken { queued, .. } = &mut self {
            *queued = is_queued;
        }
        self
    }

    /// Sets the position in the request of the key that was rejected.
    #[must_use]
    pub fn with_index(mut self, position: usize) -> Self {
        if let Self::Taken { index, .. } | Self::OtherMode { index, .. } = &mut self {
            *index = position;
        }
        self
    }

    /// Combines this response with that for the request's next keys, into a grant of all or the first rejection.
    #[must_use]
    pub fn and(mut self, next: Self) -> Self {
        let Self::Granted { later_tokens, remaining, expired_holder, hints, .. } = &mut self else {
            return self;
        };
        let Self::Granted {
            token,
            later_tokens: rest,
            remaining: left,
            expired_holder: expired,
            hints: more,
        } = next
        else {
            let (Self::Taken { index, .. } | Self::OtherMode { index, .. }) = next else { return next };
            let rejection = next.with_index(later_tokens.len() + 1 + index);
            return match self.hints().other_permits {
                Some(count) => rejection.with_hint(|hints| hints.other_permits = Some(count)),
                None => rejection,
            };
        };
        later_tokens.push(token);
        later_tokens.extend(rest);
        *remaining = left.min(*remaining);
        *expired_holder = expired_holder.take().or(expired);
        hints.0 = hints.0.take().or(more.0);
        self
    }

    /// Returns one token per key of a grant, and none for a rejection.
    #[must_use]
    pub fn tokens(&self) -> Vec<FencingToken> {
        let Self::Granted { token, later_tokens, .. } = self else { return Vec::new() };
        [&[*token], &later_tokens[..]].concat()
    }

    pub(crate) fn hints(&self) -> HintValues {
        match self {
            Self::Granted { hints, .. } | Self::Taken { hints, .. } => hints.0.as_deref().copied(),
            _ => None,
        }
        .unwrap_or_default()
    }

    pub(crate) fn with_hint(mut self, set: impl FnOnce(&mut HintValues)) -> Self {
        if let Self::Granted { hints, .. } | Self::Taken { hints, .. } = &mut self {
            set(hints.0.get_or_insert_default());
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_combine_in_any_grouping() {
        let [a, b, c] = [3, 1, 2].map(|n| Acquired::granted(FencingToken::new(n), Duration::from_secs(n)));
        let taken = Acquired::taken(Duration::ZERO, None, TakenReason::Busy);
        for last in [c.clone(), taken.clone(), Acquired::Spent] {
            assert_eq!(a.clone().and(b.clone().and(last.clone())), a.clone().and(b.clone()).and(last));
        }
        let warns = a.clone().with_hint(|hints| hints.other_permits = Some(NonZeroU32::MIN));
        assert_eq!(warns.and(taken.clone()).hints().other_permits, Some(NonZeroU32::MIN));
        assert_eq!(a.clone().and(b.clone()).and(taken.clone()), taken.with_index(2));
        assert_eq!(a.and(b).and(c).tokens(), [3, 1, 2].map(FencingToken::new));
    }
}
