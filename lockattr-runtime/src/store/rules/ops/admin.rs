//! An operator's action as one rule, so that each store applies all of them in the same way.

use std::sync::Arc;

use super::group_ops::ForceReleaseMember;
use super::{ForceRelease, Pause, Reopen, Rule, WatchEvent};
use crate::error::StoreError;
use crate::lease::{AdminAction, Administered};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::record_data::RecordData;

#[derive(Clone, Copy)]
pub(crate) struct Administer<'a>(pub(crate) &'a Arc<str>, pub(crate) AdminAction);

impl Rule for Administer<'_> {
    type Response = Administered;

    fn apply(
        self,
        record: &mut RecordData,
        at: ClockReading,
    ) -> Result<(Administered, Option<WatchEvent>), StoreError> {
        let Self(key, action) = self;
        let forced = |(outcome, event)| (Administered::Forced(outcome), event);
        match action {
            AdminAction::ForceRelease(token) => ForceRelease(key, token).apply(record, at).map(forced),
            AdminAction::ForceReleaseHolder(token) => {
                ForceReleaseMember(key, token).apply(record, at).map(forced)
            }
            AdminAction::Pause(time) => Pause(key, time)
                .apply(record, at)
                .map(|(outcome, event)| (Administered::Paused(outcome), event)),
            AdminAction::Reopen(token) => Reopen(token)
                .apply(record, at)
                .map(|(outcome, event)| (Administered::Reopened(outcome), event)),
        }
    }

    fn response_while_pinned(self, record: &RecordData) -> Option<Administered> {
        match self.1 {
            AdminAction::ForceRelease(_) | AdminAction::ForceReleaseHolder(_) => None,
            AdminAction::Pause(time) => {
                Pause(self.0, time).response_while_pinned(record).map(Administered::Paused)
            }
            AdminAction::Reopen(token) => {
                Reopen(token).response_while_pinned(record).map(Administered::Reopened)
            }
        }
    }
}
