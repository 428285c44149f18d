//! Decides from the wall clock alone when a schedule ticks.
//!
//! Invariant: a tick comes at or after its scheduled time, and only while a call would still use that time's window.

use std::time::Duration;

use jiff::Timestamp;

use super::Schedule;
use super::window::duration_between;

/// The longest time between two polls. Timers do not notice a step of the wall clock.
pub(crate) const MAX_SLEEP: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Calendar {
    schedule: Schedule,
    /// Only later scheduled times are due.
    due_after: Timestamp,
    last_tick: Option<Timestamp>,
    /// The latest time that the clock has shown.
    high_water: Timestamp,
    missed: Option<Timestamp>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// This scheduled time has come.
    Now(Timestamp),
    After(Duration),
}

impl Calendar {
    pub(crate) fn new(schedule: Schedule, now: Timestamp) -> Self {
        Self { schedule, due_after: now, last_tick: None, high_water: now, missed: None }
    }

    pub(crate) fn start_earlier(&mut self, allowance: Duration) {
        self.due_after = self.high_water.checked_sub(allowance).unwrap_or(Timestamp::MIN);
    }

    pub(crate) fn poll(&mut self, now: Timestamp) -> Due {
        let next = self.schedule.next_run_after(now);
        let Some((next, latest)) = next.zip(next.and_then(|next| self.schedule.previous_run_before(next)))
        else {
            return Due::After(Duration::MAX);
        };

        // After a step back of more than a period, the earlier clock was wrong.
        if now < self.high_water && duration_between(now, self.high_water) > duration_between(latest, next) {
            self.last_tick = None;
            self.high_water = now;
        }

        // Earlier times came before this calendar existed, or before the clock stepped back, so it has not missed them.
        let first_new =
            if latest > self.high_water { self.schedule.next_run_after(self.high_water) } else { None };
        self.high_water = self.high_water.max(now);

        // The step back may have come a whole sleep ago, before a scheduled time.
        if now < self.due_after {
            self.due_after = now - 2 * MAX_SLEEP;
        }
        let is_new = latest > self.due_after && Some(latest) > self.last_tick;
        self.due_after = now;

        let is_due = is_new && self.schedule.window_for(latest, now).is_some();
        self.missed = self.missed.or(first_new.filter(|first| !is_due || *first < latest));

        if is_due {
            self.last_tick = Some(latest);
            return Due::Now(latest);
        }
        Due::After(duration_between(now, next))
    }

    /// The first of the scheduled times that have come and gone without a tick since the last call.
    pub(crate) fn take_missed(&mut self) -> Option<Timestamp> {
        self.missed.take()
    }

    pub(crate) fn schedule(&self) -> &Schedule {
        &self.schedule
    }
}
