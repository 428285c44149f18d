//! The renewals and releases of a hold that are under way, and the races between them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::error::StoreError;
use crate::rt::sync::Mutex;

pub(crate) struct Requests {
    /// Locked while a renewal is in flight, which must finish before the release is sent.
    pub(crate) renewing: tokio::sync::Mutex<()>,
    /// The error of the latest failed renewal. A successful renewal clears it.
    pub(crate) renewal_error: Mutex<Option<Arc<StoreError>>>,
    /// How many senders of a release may have ended the lease. The keeper becomes a second one if a blocked thread stalls
    /// the first.
    release_senders: AtomicU8,
}

impl Requests {
    pub(super) fn new() -> Self {
        Self {
            renewing: tokio::sync::Mutex::default(),
            renewal_error: Mutex::default(),
            release_senders: AtomicU8::new(1),
        }
    }

    /// Makes the keeper a second sender of this lock's release. Returns `false` if it already is one.
    pub(crate) fn try_add_release_sender(&self) -> bool {
        self.release_senders.compare_exchange(1, 2, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Call this when a release has found the lease gone. Returns whether the other sender may be the cause. If this was
    /// its sender's `only_release`, that sender cannot be the cause, and no longer counts.
    pub(crate) fn check_release_race(&self, only_release: bool) -> bool {
        self.release_senders.fetch_sub(only_release.into(), Ordering::AcqRel) > 1
    }
}
