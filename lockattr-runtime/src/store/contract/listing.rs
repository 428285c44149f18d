//! Which records a listing includes.

use std::time::Duration;

use crate::lease::{Record, RecordState};

/// One page of [`Store::list`](super::Store::list).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListRequest<'a> {
    /// What the keys start with.
    pub prefix: &'a str,
    /// The key after which the page starts.
    pub after: Option<&'a str>,
    /// The maximum number of records.
    pub limit: usize,
    /// With [`Feature::RecentRuns`](super::Feature::RecentRuns), also list the free records whose
    /// [`last_run`](Record::last_run) started at most this long ago.
    pub recent_runs: Option<Duration>,
}

impl<'a> ListRequest<'a> {
    /// Requests a page without recent runs.
    #[must_use]
    pub const fn new(prefix: &'a str, after: Option<&'a str>, limit: usize) -> Self {
        Self { prefix, after, limit, recent_runs: None }
    }

    /// Sets [`recent_runs`](Self::recent_runs).
    #[must_use]
    pub const fn with_recent_runs(self, within: Duration) -> Self {
        Self { recent_runs: Some(within), ..self }
    }
}

impl Record {
    /// Whether the key is held or in a minimum hold, or its last run started at most `recent` ago.
    pub(crate) fn is_listed(&self, recent: Option<Duration>) -> bool {
        // Waitlists and timers are stored as records that were never granted, so they have no token.
        let run = self.last_run.as_ref().filter(|_| self.token.get() > 0);
        self.state != RecordState::Free || run.zip(recent).is_some_and(|(run, recent)| run.age <= recent)
    }
}
