//! Reopens a `once_per` window. A window is used if the key's last grant falls within it, so reopening backdates that
//! grant. Processes of every version understand the resulting record.

use std::time::Duration;

use super::{News, Request, window_left};
use crate::error::StoreError;
use crate::lease::{FencingToken, Lease, Reopened};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;

/// The coarsest resolution at which a store keeps times.
const TICK: Duration = Duration::from_millis(1);

/// Reopens the window that was used by the grant of `lease`, which must be the record's last grant.
///
/// The time of the previous grant has been overwritten, so this assumes the latest possible one. An earlier time would
/// reopen that grant's window for a machine with a slow clock, or for a caller with a longer window.
pub(super) fn undo_grant(record: &mut Entry, lease: &Lease) {
    let granted = record.granted_wall;
    if let Some((length, left)) = lease.once_per.zip(window_left(lease, granted, granted)) {
        backdate(record, length.saturating_sub(left).saturating_add(TICK));
    }
}

fn backdate(record: &mut Entry, by: Duration) {
    record.granted = record.granted - by;
    record.granted_wall = record.granted_wall.saturating_sub(by);
}

/// Reopens the windows of every length, if the key is free and its record has this token.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reopen(pub(crate) FencingToken);

impl Request for Reopen {
    type Answer = Reopened;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Reopened, Option<News>), StoreError> {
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

    fn while_pinned(self, _: &Entry) -> Option<Reopened> {
        Some(Reopened::Taken)
    }
}
