//! The correct protocol, and variants with one injected bug each. The checker must find every bug.
//!
//! The bugs are injected in the model's own code, never in the real state machines.

use std::time::Duration;

use super::network::Response;
use super::system::{TICK, moment};
use crate::lease::{Lease, Released, Renewed};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::{Release, Renew, WatchEvent, step};
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    /// No injected bug.
    Sound,
    /// A lease counts from when its response arrived, instead of from when its request was sent.
    ValidityFromReceipt,
    /// A renewal sets the expiry, even to an earlier time.
    RenewalShortens,
    /// The store accepts a release from any owner.
    ReleaseByAnyone,
    /// A `Held` response to one attempt is assumed to settle all earlier attempts.
    HeldSettlesAllAttempts,
    /// A grant is assumed to settle all earlier attempts.
    GrantSettlesAllAttempts,
    /// The register applies every write.
    RegisterWithoutCheck,
    /// The store may restart without its record.
    StoreForgets,
    /// The same, and its tokens are a plain counter, without the clock.
    StoreForgetsItsCounter,
}

impl Rules {
    /// When the validity of a lease starts, given the times of its request and response.
    pub(super) fn validity_start(self, sent: Moment, received: Moment) -> Moment {
        if self == Self::ValidityFromReceipt { received } else { sent }
    }

    /// Whether this variant assumes that, after `response`, no earlier attempt can still be granted.
    pub(super) fn settles_all_attempts(self, response: Response) -> bool {
        match response {
            Response::Granted { .. } => self == Self::GrantSettlesAllAttempts,
            _ => self == Self::HeldSettlesAllAttempts,
        }
    }

    pub(super) fn renew(self, record: &mut RecordData, lease: &Lease, at: ClockReading) -> Renewed {
        let (renewed, _) = step(record, Renew(lease), at).expect("a renewal does not fail");
        if self == Self::RenewalShortens && matches!(renewed, Renewed::Renewed { .. }) {
            record.expires = Some(at.now + lease.ttl);
            record.ttl = lease.ttl;
            return Renewed::Renewed { remaining: lease.ttl };
        }
        renewed
    }

    pub(super) fn release(
        self,
        record: &mut RecordData,
        lease: &Lease,
        at: ClockReading,
    ) -> (Released, Option<WatchEvent>) {
        let owner = record.owner.filter(|_| self == Self::ReleaseByAnyone).unwrap_or(lease.owner);
        step(record, Release(&Lease { owner, ..lease.clone() }, None), at).expect("a release does not fail")
    }

    /// Whether the register rejects a write with `token` after one with `highest`.
    pub(super) fn rejects_write(self, token: u64, highest: u64) -> bool {
        self != Self::RegisterWithoutCheck && token < highest
    }

    pub(super) fn may_lose_record(self) -> bool {
        matches!(self, Self::StoreForgets | Self::StoreForgetsItsCounter)
    }

    /// The store's wall clock, from which tokens are made. It moves one microsecond a tick. So after a tick a
    /// token comes from the clock, and within a tick from the last token.
    pub(super) fn wall_clock(self, now: Moment) -> Duration {
        if self == Self::StoreForgetsItsCounter {
            return Duration::ZERO;
        }
        let ticks = now.since(moment(0)).as_nanos() / TICK.as_nanos();
        Duration::from_micros(100 + u64::try_from(ticks).unwrap_or_default())
    }
}
