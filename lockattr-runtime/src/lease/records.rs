//! What a store shows of a key.
//!
//! Invariant: a record never holds the owner, which is a capability.

use std::sync::Arc;
use std::time::Duration;

use super::{FencingToken, Holder, Mode};

/// A store's record of a key, as [`Store::inspect`](crate::store::Store::inspect) and
/// [`Store::list`](crate::store::Store::list) return it. It never contains the owner.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The key as the store keeps it, prefix included.
    pub key: Arc<str>,
    /// The last token given out.
    pub token: FencingToken,
    /// Whether it is free, held, or kept.
    pub state: RecordState,
    /// For a free key, the time left in the `once_per` window in which it was granted.
    ///
    /// `None` if that window has ended or was reopened, or if the store does not report windows. A grant that was
    /// rolled back after a failed acquisition is still reported here, although it does not block the next call.
    pub window_remaining: Option<Duration>,
}

impl Record {
    /// A record of `key`.
    #[must_use]
    pub const fn new(key: Arc<str>, token: FencingToken, state: RecordState) -> Self {
        Self { key, token, state, window_remaining: None }
    }
}

/// The state of a [`Record`].
///
/// No variant ever gets another field, since stores spell them out: a later version adds variants and methods, and
/// fields to [`Record`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecordState {
    /// Nobody holds it. An expired lease is free.
    Free,
    /// Somebody holds it.
    Held {
        /// How long the lease lasts without a renewal.
        remaining: Duration,
        /// How long ago it was granted.
        age: Duration,
        /// Who holds it.
        holder: Arc<Holder>,
    },
    /// Several holders share it.
    Shared {
        /// How long the longest of their leases lasts without a renewal.
        remaining: Duration,
        /// Whether they are readers, or how many permits there are.
        mode: Mode,
        /// The holders, one for each lease, in the order in which they came.
        holders: Vec<Arc<Holder>>,
    },
    /// It was released, and a minimum hold keeps it.
    Kept {
        /// How long it stays kept.
        remaining: Duration,
    },
}
