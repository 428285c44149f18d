//! Reads how a key's latest run went from its record, which has no field for that.
//!
//! A provisional grant stores its time twice: as `granted_wall`, and in microseconds as the token. Every version of
//! lockattr leaves the two equal when it records a success, adds one to the token when it releases by force, and
//! backdates `granted_wall` by a millisecond or more after a failure.
//!
//! Invariant: a run is reported as a success only if the two are still equal.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use super::clock::ClockReading;
use super::group;
use super::record_data::RecordData;
use crate::lease::{Holder, LastRun, RunOutcome};

/// How far a failure backdates its grant at least. This is the coarsest resolution at which a store keeps times.
pub(super) const MIN_BACKDATING: Duration = Duration::from_millis(1);

impl RecordData {
    /// The latest run. `None` if the key was never granted, or last to a group.
    pub(crate) fn last_run(&self, at: ClockReading) -> Option<LastRun> {
        let owner = self.owner.or(self.last_owner).filter(|_| !group::is_group(&self.holder))?;
        let token_time = Duration::from_micros(self.token);
        let is_backdated =
            self.granted_wall + MIN_BACKDATING <= token_time && token_time <= at.wall + MIN_BACKDATING;

        let outcome = match u128::from(self.token).checked_sub(self.granted_wall.as_micros()) {
            _ if self.is_live_for(owner, at.now) => RunOutcome::Running,
            // A zero `granted_wall` means that an operator has reopened the window.
            _ if self.granted_wall.is_zero() => RunOutcome::Unknown,
            _ if self.owner.is_some() => RunOutcome::Expired,
            // Without a window, the token may be ahead for other reasons, such as a token block.
            Some(1) if owner.is_provisional() || self.granted_wall < self.window_end => {
                RunOutcome::ForceReleased
            }
            _ if !owner.is_provisional() => RunOutcome::Unknown,
            Some(0) => RunOutcome::Succeeded,
            _ if is_backdated => RunOutcome::Failed,
            _ => RunOutcome::Unknown,
        };

        let started = if is_backdated && self.owner.is_none() || self.granted_wall.is_zero() {
            token_time
        } else {
            self.granted_wall
        };

        Some(LastRun {
            holder: Some(Arc::clone(&self.holder)).filter(|holder| **holder != Holder::default()),
            is_provisional: owner.is_provisional(),
            ..LastRun::new(
                SystemTime::UNIX_EPOCH.checked_add(started)?,
                at.wall.saturating_sub(started),
                outcome,
            )
        })
    }
}
