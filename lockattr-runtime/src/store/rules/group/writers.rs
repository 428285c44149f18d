//! Keeps new members out of a group while a writer waits for its key.

use std::time::Duration;

use super::{Group, MAX_BARRIER_TIME};
use crate::lease::{Lease, Mode};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::record_data::RecordData;

impl Group {
    /// Temporarily blocks new members on behalf of a writer that will wait for `waits`.
    fn block_new_members(mut self, record: &mut RecordData, wait: Duration, at: ClockReading) {
        let barrier = wait.min(MAX_BARRIER_TIME);
        // Rewrite the barrier only if less than half of it is left, or it is implausibly long. A write on every
        // attempt would delay the members' renewals.
        if !(barrier / 2..=MAX_BARRIER_TIME).contains(&at.now.until(self.barred_until)) {
            self.barred_until = at.now + barrier;
            self.write_to_record(record, at);
        }
    }
}

/// If `lease` is a writer that will keep waiting and a member of the group blocks it, temporarily keeps new members out
/// and returns `true`.
pub(crate) fn bar_joins_if_blocked(record: &mut RecordData, lease: &Lease, at: ClockReading) -> bool {
    if lease.waits.is_zero() || lease.mode != Mode::Exclusive {
        return false;
    }
    let Some(group) = Group::from_record(record, at.now) else { return false };
    // The writer may have been rejected only because its `once_per` window is used. No barrier is made then.
    let is_blocked =
        group.members.iter().any(|member| !member.remaining_blocking_time(lease, at.now).is_zero());
    if is_blocked {
        group.block_new_members(record, lease.waits, at);
    }
    is_blocked
}

/// Keeps new members out of a lower-ranked key of a multi-key writer, while a group blocks one of the writer's later
/// keys. If readers kept coming and going on each key, the keys would rarely all be free at once.
pub(crate) fn bar_joins(record: &mut RecordData, wait: Duration, at: ClockReading) {
    if let Some(group) = Group::from_record(record, at.now) {
        group.block_new_members(record, wait, at);
    }
}

/// Called when a multi-key request was rejected at the index `blocked`. If it is a writer that a group blocks, keeps
/// new members out of that key and out of the keys of lower rank. `records[i]` is the record of `leases[i]`.
pub(crate) fn bar_joins_for_writer(
    records: &mut [RecordData],
    leases: &[Lease],
    blocked: usize,
    at: ClockReading,
) {
    let wait = leases[blocked].waits;
    if bar_joins_if_blocked(&mut records[blocked], &leases[blocked], at) {
        for index in lower_ranked_key_indexes(leases, blocked) {
            bar_joins(&mut records[index], wait, at);
        }
    }
}

/// The indexes of the keys that rank before the one at `blocked`, which are the keys that a blocked writer may bar.
///
/// Barring a later key could deadlock: a member of the blocking group may be waiting for that key, so the member
/// would wait for the writer, and the writer for the member.
pub(crate) fn lower_ranked_key_indexes(leases: &[Lease], blocked: usize) -> impl Iterator<Item = usize> {
    (0..leases.len()).filter(move |&index| (leases[index].rank, index) < (leases[blocked].rank, blocked))
}
