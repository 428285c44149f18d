//! The public view of a record, for `inspect` and `list`.

use std::sync::Arc;

use super::clock::ClockReading;
use super::group;
use super::record_data::RecordData;
use crate::lease::{FencingToken, Record, RecordState};
use crate::time::Moment;

impl RecordData {
    pub(crate) fn state(&self, now: Moment) -> RecordState {
        let remaining = self.remaining(now);
        if remaining.is_zero() {
            RecordState::Free
        } else if let Some((state, _)) = group::state(self, now) {
            state
        } else if self.owner.is_some() {
            RecordState::Held { remaining, age: now.since(self.granted), holder: Arc::clone(&self.holder) }
        } else {
            RecordState::Kept { remaining }
        }
    }

    /// Converts to the public [`Record`].
    pub(crate) fn to_record(&self, key: Arc<str>, at: ClockReading) -> Record {
        let mut record = Record::new(key, FencingToken::new(self.token), self.state(at.now));
        if let RecordState::Shared { .. } = record.state {
            record.shares = group::state(self, at.now).map(|(_, shares)| shares).unwrap_or_default();
        }
        record.last_run = self.last_run(at);
        // A zero `granted_wall` means that the window was reopened, which leaves a stale `window_end`.
        if record.state == RecordState::Free && !self.granted_wall.is_zero() {
            record.window_remaining = self.window_end.checked_sub(at.wall).filter(|left| !left.is_zero());
        }
        record
    }
}
