//! The rules, and versions of them that are broken in one place each. The checker must find every broken one.
//!
//! The broken rules are in the code between or around the real parts. None of these switches is in the real
//! parts.

use std::time::Duration;

use super::network::Answer;
use super::system::{TICK, moment};
use crate::lease::{Lease, Released, Renewed};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::ops::{News, Release, Renew, step};
use crate::time::Moment;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    /// The rules as they are.
    Sound,
    /// A lease counts from when its answer came, not from before its request was sent.
    ValidityFromReceipt,
    /// A renewal sets the expiry, even to an earlier time.
    RenewalShortens,
    /// The store frees the key for any owner that asks.
    ReleaseByAnyone,
    /// "Taken" in answer to one attempt is taken for an answer to all.
    OneAnswerEndsAllDoubt,
    /// A grant is taken for an answer to all attempts.
    OneGrantEndsAllDoubt,
    /// The register applies every write.
    RegisterWithoutCheck,
    /// The store may restart without its record.
    StoreForgets,
    /// The same, and its tokens are a plain counter, without the clock.
    StoreForgetsItsCounter,
}

impl Rules {
    /// The moment from which a lease counts that was asked for at `sent`, and whose answer came at
    /// `received`.
    pub(super) fn counted_from(self, sent: Moment, received: Moment) -> Moment {
        if self == Self::ValidityFromReceipt { received } else { sent }
    }

    /// Whether this answer is understood to mean that an earlier attempt without one can get nothing any more.
    pub(super) fn ends_all_doubt(self, answer: Answer) -> bool {
        match answer {
            Answer::Granted { .. } => self == Self::OneGrantEndsAllDoubt,
            _ => self == Self::OneAnswerEndsAllDoubt,
        }
    }

    pub(super) fn renew(self, record: &mut Entry, lease: &Lease, at: Reading) -> Renewed {
        let (renewed, _) = step(record, Renew(lease), at).expect("a renewal does not fail");
        if self == Self::RenewalShortens && matches!(renewed, Renewed::Renewed { .. }) {
            (record.expires, record.ttl) = (Some(at.now + lease.ttl), lease.ttl);
            return Renewed::Renewed { remaining: lease.ttl };
        }
        renewed
    }

    pub(super) fn release(self, record: &mut Entry, lease: &Lease, at: Reading) -> (Released, Option<News>) {
        let owner = record.owner.filter(|_| self == Self::ReleaseByAnyone).unwrap_or(lease.owner);
        step(record, Release(&Lease { owner, ..lease.clone() }, None), at).expect("a release does not fail")
    }

    /// Whether the register refuses a write with `token` after one with `highest`.
    pub(super) fn refuses(self, token: u64, highest: u64) -> bool {
        self != Self::RegisterWithoutCheck && token < highest
    }

    pub(super) fn forgets(self) -> bool {
        matches!(self, Self::StoreForgets | Self::StoreForgetsItsCounter)
    }

    /// The store's wall clock, from which tokens are made. It moves one microsecond a tick. So after a tick a
    /// token comes from the clock, and within a tick from the last token.
    pub(super) fn wall(self, now: Moment) -> Duration {
        if self == Self::StoreForgetsItsCounter {
            return Duration::ZERO;
        }
        let ticks = now.since(moment(0)).as_nanos() / TICK.as_nanos();
        Duration::from_micros(100 + u64::try_from(ticks).unwrap_or_default())
    }
}
