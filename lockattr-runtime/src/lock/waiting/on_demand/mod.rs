//! When a caller uses the waitlist of etcd, ZooKeeper or Redis. No I/O.
//!
//! Taking turns costs writes and raises the median wait, so callers compete for a key until one has run out of
//! *announce delay*. That caller starts the list, and whoever sees entries queues behind them. A process that keeps reacquiring
//! the key never finds it held, so a first waiter that is overtaken *announces* the list to all lockers.
//!
//! A waiter counts wakeups to tell when its turn is near. Timers cover lost wakeups, and waiters that give up or die.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::pacing::MS;
use super::{DelayRule, NextPoll, WaitParams};
use crate::store::contract::waitlist::{Enlist, KeyState, MAX_POLL_INTERVAL, Standing, WaitlistRequest};
use crate::time::Moment;

/// A call with a shorter `wait` uses the list only if its locker knows of a backlog, because it soon leaves again.
pub(super) const MIN_WAIT: Duration = Duration::from_millis(400);
/// At 70% utilization with 50 ms holds, about one call in a hundred waits this long.
const MAX_PATIENCE: Duration = Duration::from_millis(1_250);
/// With this many entries in the list, a locker's next call queues without competing first.
pub(super) const CONTENDED_ENTRIES: u32 = 2;
/// How long a caller does without a list that has failed or is bypassed.
const SUSPENSION: Duration = Duration::from_secs(2);
const MIN_FALLBACK_INTERVAL: Duration = Duration::from_millis(100);
const MAX_FALLBACK_INTERVAL: Duration = Duration::from_millis(1_100);

pub(super) struct OnDemand {
    announce_delay: Duration,
    min_hold: Option<Duration>,
    /// When the caller first found one of its keys contended.
    blocked_since: Moment,
    /// The earliest time to announce the list.
    announce_at: Moment,
    /// Whether the key has changed hands since the caller arrived or announced the list.
    is_overtaken: bool,
    /// When the key was last seen to change hands.
    last_grant: Moment,
    /// The time per position between the last two polls, if the caller has advanced. At first, the list's estimate.
    pace: Option<Duration>,
    /// A request before this time is caused by a wakeup.
    poll_at: Moment,
    last_request: Moment,
    suspended_until: Moment,
}

/// A response, and when it arrived.
type Polled = (Standing, Moment);

impl OnDemand {
    pub(super) fn new(params: WaitParams, blocked_since: Moment) -> Self {
        Self {
            announce_delay: announce_delay(params),
            min_hold: params.min_hold,
            blocked_since,
            announce_at: blocked_since + announce_delay(params),
            is_overtaken: false,
            last_grant: params.waiting.asked,
            pace: None,
            poll_at: Moment::default(),
            last_request: Moment::default(),
            suspended_until: Moment::default(),
        }
    }

    pub(super) fn is_patient(&self, now: Moment) -> bool {
        now < self.blocked_since + self.announce_delay
    }

    pub(super) fn is_suspended(&self, now: Moment) -> bool {
        now < self.suspended_until
    }

    /// Whether the caller should attempt without reading the list. `is_cheap` if a failed attempt writes nothing.
    pub(super) fn skips_poll(&self, last: Option<&Polled>, is_cheap: bool, now: Moment) -> bool {
        let is_due_at_release =
            enlisted(last).is_none_or(|(status, _)| is_cheap && releases_until_turn(status) <= 1);
        self.is_suspended(now) || now < self.poll_at && is_due_at_release
    }

    pub(super) fn on_request(&mut self, request: &mut WaitlistRequest, last: Option<&Polled>, now: Moment) {
        let is_patient = self.is_patient(now) && request.arrival.is_none();
        request.enlist = if is_patient { Enlist::BehindOthers } else { Enlist::Always };
        request.waited = now.since(self.blocked_since).min(self.announce_delay);
        request.list_time = enlisted(last).and_then(|(status, at)| Some(status.list_time? + now.since(*at)));
        request.announces = now >= self.announce_at && self.is_overtaken;
        // A first waiter that only loses races is probably alive, and restoring its entry would take writes.
        if let Some((_, unused)) = &mut request.suspected_waiter {
            *unused = now.since(self.last_grant).clamp(unused.saturating_sub(MAX_PATIENCE), *unused);
        }
        // A response lifts this.
        self.suspended_until = now + SUSPENSION;
        self.last_request = now;
    }

    pub(super) fn on_response(
        &mut self,
        request: WaitlistRequest,
        last: Option<&Polled>,
        status: &Standing,
        now: Moment,
    ) {
        if !status.is_bypassed {
            self.suspended_until = now;
        }
        if request.announces || status.waiters_ahead > 0 {
            self.announce_at = now + MIN_FALLBACK_INTERVAL * if request.announces { 5 } else { 1 };
            self.is_overtaken = false;
        }
        if last.is_some_and(|(before, _)| before.token != status.token) {
            self.last_grant = now;
            self.is_overtaken = !request.announces
                && status.waiters_ahead == 0
                && last.is_some_and(|(before, _)| before.waiters_ahead == 0);
        }
        self.pace = enlisted(last).map_or(Some(status.grant_interval), |(before, at)| {
            now.since(*at)
                .checked_div(releases_until_turn(before).saturating_sub(releases_until_turn(status)))
        });
    }

    /// Schedules the poll after a rejected attempt. `backoff` applies if the list has asked for several in a row. `None`
    /// leaves the time to the locker.
    pub(super) fn after_rejection(
        &mut self,
        last: Option<&Polled>,
        remaining: Duration,
        backoff: Duration,
        now: Moment,
    ) -> Option<NextPoll> {
        if self.is_suspended(now) {
            return None;
        }
        if enlisted(last).is_none() && self.is_patient(now) {
            // Wakeups must not keep postponing the look at the list.
            let after = now.until(self.poll_at);
            if self.poll_at > self.last_request {
                let after = if remaining.is_zero() { after } else { after.min(remaining) };
                return Some(NextPoll::new(after, DelayRule::OnDemandList));
            }
            return Some(self.next_poll(None, remaining, now));
        }
        self.poll_at = now;
        Some(NextPoll::new(backoff, DelayRule::Backoff))
    }

    pub(super) fn next_poll(&mut self, last: Option<&Polled>, remaining: Duration, now: Moment) -> NextPoll {
        let mut ignored_releases = 0;
        let mut after = match (enlisted(last), self.pace) {
            (None, _) => now
                .since(self.blocked_since)
                .max(MIN_FALLBACK_INTERVAL)
                .min(now.until(self.blocked_since + self.announce_delay)),
            (Some((status, _)), Some(pace)) if releases_until_turn(status) > 2 => {
                let turn = releases_until_turn(status);
                // Wakeups may be merged, and waiters ahead may give up. The pace accounts for those.
                ignored_releases = turn - 2 - turn / 4;
                (pace.max(MS * 3) * turn).min(MAX_POLL_INTERVAL)
            }
            (Some((Standing { key_state: KeyState::Available { .. }, .. }, _)), _) => MIN_FALLBACK_INTERVAL,
            (Some(_), _) => now.since(self.last_grant).clamp(MIN_FALLBACK_INTERVAL, MAX_FALLBACK_INTERVAL),
        };

        if !remaining.is_zero() {
            after = after.min(remaining);
        }

        // No wakeup marks the end of a minimum hold. The callers of one key probably have the same one.
        if let (Some((status, _)), Some(min_hold)) = (enlisted(last), self.min_hold) {
            let age = if let KeyState::Taken { age, .. } = status.key_state { age } else { Duration::ZERO };
            let turn = (min_hold * releases_until_turn(status)).saturating_sub(age);
            if !turn.is_zero() {
                after = after.min(turn);
            }
        }

        self.poll_at = now + after;
        NextPoll { ignored_releases, ..NextPoll::new(after, DelayRule::OnDemandList) }
    }
}

pub(super) fn announce_delay(params: WaitParams) -> Duration {
    (params.started.until(params.deadline) / 4).min(MAX_PATIENCE)
}

fn enlisted(last: Option<&Polled>) -> Option<&Polled> {
    last.filter(|(status, _)| status.arrival.is_some())
}

fn releases_until_turn(status: &Standing) -> u32 {
    status.waiters_ahead + u32::from(matches!(status.key_state, KeyState::Taken { .. }))
}
