//! Pauses a job in the store, and checks each response and the record that it leaves.

use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::{Paused, RunOutcome};
use lockattr::store::custom::{Lease, Store as _};
use lockattr_runtime::store::StoreExt as _;

use super::{ExclusiveLease, LeaseEnd, Oracle, expect_ready};
use crate::simulation::history::{Situation, Violation};
use crate::simulation::scenario::InjectedBug;

impl Oracle {
    /// Pauses the job `key`, or resumes it if `time` is zero.
    pub(in crate::simulation) fn pause(&self, key: &str, time: Duration) {
        let Some(last) = self.exclusive_lease(key) else { return };
        let before = self.last_outcome(key);
        let response = self.pause_in_store(key, time, &last);
        let after = self.last_outcome(key);
        let describe = || format!("pause {key} for {time:?}: {response:?}, {before:?} became {after:?}");
        self.record_request(describe);

        match [before, after].map(|outcome| outcome == Some(RunOutcome::Succeeded)) {
            [true, false] => self.history.record_violation(Violation::ErasedSuccess, describe),
            [false, true] => self.history.record_violation(Violation::InventedSuccess, describe),
            _ => {}
        }
        // A clock that was set back makes leases and pauses longer than the model expects.
        if response != self.expected_response(&last, time) && !self.clock.was_set_back() {
            self.history.record_violation(Violation::UnexpectedOutcome, describe);
        }

        self.history.record_situation(match (response, before) {
            (Paused::Held, _) => Situation::PauseRejected,
            (Paused::Changed, _) if time.is_zero() => Situation::Resumed,
            (Paused::Changed, Some(RunOutcome::Succeeded)) => Situation::PausedAfterSuccess,
            (Paused::Changed, Some(RunOutcome::Expired)) => Situation::PausedAfterExpiry,
            (Paused::Changed, _) => Situation::PausedAfterOtherRun,
            _ => return,
        });
        if response == Paused::Changed {
            self.record_pause(key, time);
        }
    }

    fn pause_in_store(&self, key: &str, time: Duration, last: &ExclusiveLease) -> Paused {
        match self.bug {
            Some(InjectedBug::IgnoresPauses) => return self.expected_response(last, time),
            Some(InjectedBug::PauseReopensWindow) => {
                let _ = expect_ready(self.store.reopen(key, FencingToken::new(last.token)));
            }
            Some(InjectedBug::PauseClearsOwner) if last.expires_at <= self.clock.oracle_time() => {
                let lease = Lease::new(key, last.owner, Duration::from_secs(1));
                let _ = expect_ready(self.store.release_one(&lease, None));
            }
            _ => {}
        }
        expect_ready(self.store.pause(key, time)).unwrap().expect("the memory store can pause")
    }

    fn expected_response(&self, last: &ExclusiveLease, time: Duration) -> Paused {
        let now = self.clock.oracle_time();
        // A pause waits for a minimum hold, but not for a lock delay.
        let held_until = if last.end.is_none() { last.expires_at } else { last.free_at };
        if time.is_zero() && !last.is_paused(now) {
            Paused::NotPaused
        } else if now < held_until {
            Paused::Held
        } else {
            Paused::Changed
        }
    }

    fn record_pause(&self, key: &str, time: Duration) {
        let now = self.clock.oracle_time();
        if let Some(last) = self.model().exclusive.get_mut(key) {
            last.end.get_or_insert(LeaseEnd::PausedAfterExpiry);
            last.free_at = last.free_at.min(now);
            last.paused_until = Some(now + time);
        }
    }

    pub(in crate::simulation) fn last_outcome(&self, key: &str) -> Option<RunOutcome> {
        Some(expect_ready(self.store.inspect(key)).unwrap()?.last_run?.outcome)
    }
}
