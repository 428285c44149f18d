//! Which records a listing includes.

use std::time::Duration;

use crate::lease::{Record, RecordState};

impl Record {
    /// Whether the key is held or in a minimum hold, or its last run started at most `recent` ago.
    pub(crate) fn is_listed(&self, recent: Option<Duration>) -> bool {
        // Waitlists and timers are stored as records that were never granted, so they have no token.
        let run = self.last_run.as_ref().filter(|_| self.token.get() > 0);
        self.state != RecordState::Free || run.zip(recent).is_some_and(|(run, recent)| run.age <= recent)
    }
}
