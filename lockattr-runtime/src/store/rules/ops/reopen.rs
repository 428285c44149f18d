//! Reopens a `once_per` window. A window is used if the key's last grant falls within it, so reopening backdates that
//! grant. Processes of every version understand the resulting record.

use std::time::Duration;

use super::{Event, Rule, window_remaining};
use crate::error::StoreError;
use crate::lease::{FencingToken, Lease, Reopened};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::record_data::RecordData;

/// The coarsest resolution at which a store keeps times.
const CLOCK_RESOLUTION: Duration = Duration::from_millis(1);

/// Reopens the window that was used by the grant of `lease`, which must be the record's last grant.
///
/// The time of the previous grant has been overwritten, so this assumes the latest possible one. An earlier time would
/// reopen that grant's window for a machine with a slow clock, or for a caller with a longer window.
pub(super) fn reopen_window(record: &mut RecordData, lease: &Lease) {
    let granted = record.granted_wall;
    if let Some((length, left)) = lease.once_per.zip(window_remaining(lease, granted, granted)) {
        backdate(record, length.saturating_sub(left).saturating_add(CLOCK_RESOLUTION));
    }
}

fn backdate(record: &mut RecordData, by: Duration) {
    record.granted = record.granted - by;
    record.granted_wall = record.granted_wall.saturating_sub(by);
}

/// Reopens the windows of every length, if the key is free and its record has this token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reopen(pub(crate) FencingToken);

impl Rule for Reopen {
    type Response = Reopened;

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<(Reopened, Option<Event>), StoreError> {
        if record.granted_wall.is_zero() {
            return Ok((Reopened::NotUsed, None));
        }
        if record.token != self.0.get() || !record.remaining(at.now).is_zero() {
            return Ok((Reopened::Taken, None));
        }
        backdate(record, record.granted_wall);
        // Some stores detect a concurrent write by the token, and do not compare the time of the grant.
        record.token = record.token.saturating_add(1);
        Ok((Reopened::Reopened, None))
    }

    fn while_pinned(self, _: &RecordData) -> Option<Reopened> {
        Some(Reopened::Taken)
    }
}
