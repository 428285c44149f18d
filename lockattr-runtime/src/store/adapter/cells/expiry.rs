//! What a marker or the wall clock shows about the time of a record, whose store has no clock.

use std::time::Duration;

use super::format::StoredRecord;
use crate::store::rules::group;
use crate::store::rules::ops::MAX_CLOCK_SKEW;
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// If the wall clock shows that a minimum hold ended this long ago, the hold is treated as over even though its marker
/// still exists. With less clock skew than this, the server ends the hold first, by removing the marker.
const MAX_MARKER_LAG_AFTER_MIN_HOLD: Duration = Duration::from_secs(5);
/// A cap on how long ago the wall clock may claim that a lease ended. Without it, a clock that is decades off would
/// overflow the record's time.
const MAX_ASSUMED_TIME_SINCE_EXPIRY: Duration = Duration::from_hours(30 * 24);

/// If the marker or the wall clock shows that all of the record's leases and minimum holds have ended, returns the time
/// that the record's clock must therefore have reached.
pub(super) fn record_time_if_known_expired(
    stored: &StoredRecord,
    wall: Duration,
    age: Option<Duration>,
    is_marked: Option<bool>,
    is_first_read: bool,
) -> Option<Moment> {
    let record = &stored.record;
    let end = record.expires?.max(stored.at);
    // How long ago the record's leases ended by this machine's wall clock. Unused if the store reports the cell's age,
    // which is more reliable.
    let overdue = wall.checked_sub(record.idle_since).filter(|_| age.is_none());
    match is_marked {
        // The marker is gone, but the server does not report since when. Estimate that by the wall clock, or the lock
        // delay would restart in each new process.
        Some(false) if is_first_read => {
            Some(end + overdue.unwrap_or_default().min(MAX_ASSUMED_TIME_SINCE_EXPIRY))
        }
        Some(false) => Some(end),
        // The marker still exists, but it may last much too long: etcd restarts all its leases at each election. So let
        // the wall clock end a minimum hold.
        Some(true) => (overdue? >= MAX_MARKER_LAG_AFTER_MIN_HOLD && has_no_holder(record)).then_some(end),
        None => (overdue.is_some() && has_no_holder(record)).then_some(end),
    }
}

/// Whether the record has no holder, so that only minimum holds can block the key.
fn has_no_holder(record: &RecordData) -> bool {
    record.owner.is_none() || group::has_only_min_holds(record)
}

/// The wall-clock time for tokens, windows and retention. It is not earlier than the last grant, so that a window has
/// only one grant even if this machine's clock is slightly slow.
pub(super) fn clamped_wall_time(local: Duration, record: &RecordData) -> Duration {
    let granted = record.granted_wall;
    if granted.saturating_sub(local) < MAX_CLOCK_SKEW { local.max(granted) } else { local }
}
