//! Waiting in a store's own queue: the request, and the grant that may follow.

use std::sync::Arc;
use std::time::Duration;

use super::{FencingToken, Lease, Owner};
use crate::time::Moment;

/// The parameters of an entry in a store's wait queue. See [`AcquireRequest::waiting`](crate::store::AcquireRequest::waiting).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Waiting {
    /// The [number](crate::store::Watch::number) of the watch to notify of the grant. If it is 0, the owner
    /// is not queued.
    pub watch: u64,
    /// When the request was sent, on the sender's clock. The store returns it unchanged in [`Turn::asked`].
    pub asked: Moment,
    /// How long the entry lasts unless the request is repeated. Zero removes the entry.
    pub stays: Duration,
    /// Whether the caller has waited long enough to deserve a head start.
    pub(crate) is_starving: bool,
}

impl Waiting {
    /// Creates the parameters of an entry that is requested at `asked` and lasts for `stays`.
    #[must_use]
    pub const fn new(watch: u64, asked: Moment, stays: Duration) -> Self {
        Self { watch, asked, stays, is_starving: false }
    }
}

/// A grant to an owner that was waiting in a store's queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Turn {
    /// The stored key, including the prefix.
    pub key: Arc<str>,
    /// The new owner. Its lease lasts for the full TTL of its last request, starting no earlier than that
    /// request's arrival.
    pub owner: Owner,
    /// The first token of the block.
    pub token: FencingToken,
    /// The [`Waiting::asked`] value of the last request that the store received from this owner.
    pub asked: Moment,
    /// Whether other owners are still queued.
    pub others_wait: bool,
}

impl Turn {
    /// Creates a grant with no other owners queued.
    #[must_use]
    pub const fn new(key: Arc<str>, owner: Owner, token: FencingToken, asked: Moment) -> Self {
        Self { key, owner, token, asked, others_wait: false }
    }

    /// Returns the lease with which to release this grant.
    pub(crate) fn into_lease_for_release(self) -> Lease {
        // A release only needs the key and the owner. The TTL limits how long a failed release is retried.
        Lease::new(self.key, self.owner, Duration::from_secs(60))
    }
}
