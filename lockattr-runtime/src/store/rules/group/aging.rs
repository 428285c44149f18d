//! Corrects a group's times on stores without a clock, where the record's time falls behind real time.
//!
//! Invariant: the wall clock ends only minimum holds, never a holder's lease.

use std::time::Duration;

use super::{Group, Member};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

impl Member {
    /// When the member's lease was granted or last renewed.
    fn last_renewed(&self) -> Moment {
        self.expires - self.ttl
    }

    /// When the member's minimum hold ends by the wall clock. The token stands in for the time of the grant, because a
    /// token is at least the wall-clock time of its grant in microseconds.
    fn min_hold_end_wall_time(&self) -> Duration {
        Duration::from_micros(self.token).saturating_add(self.expires.since(self.granted))
    }
}

/// The shortest TTL and the oldest renewal among a group's members that have not released the key, including those
/// whose lease has expired.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HolderRenewalTimes {
    pub(crate) shortest_ttl: Duration,
    pub(crate) oldest_renewal: Moment,
}

/// Summarizes the leases of the record's group. `None` unless the record belongs to a group with at least one holder.
pub(crate) fn holder_renewal_times(record: &RecordData, now: Moment) -> Option<HolderRenewalTimes> {
    let group = Group::from_record(record, now)?;
    let shortest_ttl = group.unreleased_members().map(|member| member.ttl).min()?;
    let oldest_renewal = group.unreleased_members().map(Member::last_renewed).min()?;
    Some(HolderRenewalTimes { shortest_ttl, oldest_renewal })
}

/// Removes the minimum holds that are over by the wall clock. Returns whether holders remain and the record now expires
/// earlier.
pub(crate) fn prune_min_holds(record: &mut RecordData, at: ClockReading) -> bool {
    let Some(mut group) = Group::from_record(record, at.now) else { return false };
    let is_overdue = |member: &Member| {
        member.owner.is_none()
            && member.expires > at.now
            && member.min_hold_end_wall_time().min(record.idle_since) <= at.wall
    };
    if !group.members.iter().any(is_overdue) {
        return false;
    }

    group.members.retain(|member| !is_overdue(member));
    let has_holders = group.unreleased_members().next().is_some();
    let expires = record.expires;
    group.write_to_record(record, at);
    has_holders && record.expires < expires
}

/// Moves the record's clock forward from `now` to `to`. Only the members last renewed before `cutoff` lose that time;
/// the others keep the time that they have left.
pub(crate) fn advance_record_clock(record: &mut RecordData, now: Moment, to: ClockReading, cutoff: Moment) {
    let Some(mut group) = Group::from_record(record, now) else { return };
    let lag = now.until(to.now);
    for member in group.members.iter_mut().filter(|member| member.last_renewed() >= cutoff) {
        member.expires = member.expires + lag;
        member.granted = member.granted + lag;
    }
    group.barred_until = group.barred_until + lag;
    group.write_to_record(record, to);
}
