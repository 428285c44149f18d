//! The record of a key, as every store keeps it.

use std::sync::Arc;
use std::time::Duration;

use super::clock::Reading;
use super::queue::Queue;
use crate::lease::{Holder, Owner};
use crate::time::Moment;

/// Doubles represent every integer up to this one exactly.
pub(crate) const LARGEST_TOKEN: u64 = (1 << 53) - 1;

/// One record. It is free when it has no expiry. When it has an expiry and no owner, a minimum hold keeps it. A key
/// without a record is the same as one with the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) owner: Option<Owner>,
    pub(crate) last_owner: Option<Owner>,
    /// The last token given out.
    pub(crate) token: u64,
    pub(crate) expires: Option<Moment>,
    /// The longest time from now to `expires` while the clock runs forward. If it is longer, the clock went
    /// back.
    pub(crate) ttl: Duration,
    pub(crate) granted: Moment,
    pub(crate) granted_wall: Duration,
    /// Until this time of the wall clock, earlier grants with `once_per` forbid another.
    pub(crate) window_end: Duration,
    /// Since this time of the wall clock, nobody holds the record and no minimum hold keeps it.
    pub(crate) idle_since: Duration,
    pub(crate) holder: Arc<Holder>,
    /// Empty in stores without [`Feature::Queue`](crate::store::Feature::Queue).
    pub(crate) queue: Queue,
}

impl Entry {
    /// Time left until another owner may get the record. At most one ttl, in case the clock went back.
    pub(crate) fn remaining(&self, now: Moment) -> Duration {
        self.expires.map_or(Duration::ZERO, |expires| now.until(expires).min(self.ttl))
    }

    /// Cuts the expiry to one ttl from now. Otherwise a clock that went back would prolong the lease.
    pub(crate) fn settle(&mut self, now: Moment) {
        self.expires = self.expires.map(|expires| expires.min(now + self.ttl));
    }

    /// Whether `collect` may remove it.
    pub(crate) fn is_idle(&self, retention: Duration, at: Reading) -> bool {
        self.remaining(at.now).is_zero()
            && self.idle_since.saturating_add(retention) <= at.wall
            && self.window_end <= at.wall
    }

    pub(crate) fn is_live_for(&self, owner: Owner, now: Moment) -> bool {
        self.owner == Some(owner) && !self.remaining(now).is_zero()
    }

    pub(crate) fn free(&mut self, at: Reading) {
        self.last_owner = self.owner.take().or(self.last_owner);
        self.expires = None;
        self.idle_since = at.wall;
    }
}
