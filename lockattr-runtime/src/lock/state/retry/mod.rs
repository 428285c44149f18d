//! The retry policy of an acquisition: when to send the next attempt, and when to give up. No I/O.
//!
//! Invariants: a call fails as busy only after the store reported the key as held, never after a store failure. The
//! last delay ends at the deadline and is followed by one final attempt, except after two consecutive failures.

mod backoff;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub(crate) use self::backoff::Backoff;
use super::budget::MAX_RELAY;
use crate::error::StoreError;
use crate::held::validity::{Terms, Validity};
use crate::options::Wait;
use crate::rt::queue_timeout;
use crate::time::Moment;

/// The upper bound of the first random delay. It doubles with each attempt.
const FIRST: Duration = Duration::from_millis(25);
const LONGEST: Duration = Duration::from_secs(1);
const SHORTEST: Duration = Duration::from_millis(1);
/// A waiter that knows when a lease expires retries up to this much later, so that waiters do not all retry at once.
const AFTER_EXPIRY: Duration = Duration::from_millis(25);
/// How often a waiter polls although the store sends it wakeups, in case one is lost.
pub(super) const TOLD: Duration = Duration::from_secs(1);
/// How long the store keeps the queue entry of a waiter that stops polling.
const STAYS: Duration = Duration::from_secs(3);
/// How often a waiter for the next window checks whether the current one has been reopened.
const REOPENED: Duration = Duration::from_secs(60);
/// A longer wait is logged, and sends at most two requests a second. A crashed holder's lease has usually expired by
/// then.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(60);
/// The attempt at which the backoff stops growing.
const GROWN: u32 = 6;
/// When the key has a new holder, the backoff restarts from this step, 100 ms. The key was briefly free, and a process
/// that keeps reacquiring it would otherwise win every time.
const CHANGED: u32 = 2;
/// The expiry of one lease may appear to move by this much, because response times vary.
const ON_THE_WAY: Duration = Duration::from_millis(10);
/// A store that returns `Spent` more often than this to one call violates its contract.
const MOST_SPENT: u32 = 3;

/// The result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Answer {
    Granted {
        remaining: Duration,
    },
    Taken {
        remaining: Duration,
        /// Other keys of the same attempt were granted and then released.
        undone: bool,
        news: News,
    },
    Spent,
    /// The request was rejected, timed out, or has an unknown outcome.
    Failed {
        /// Keys of the same attempt may have been released, and that release may still be in flight. It would end the
        /// lease of a later attempt with the same owner.
        undone: bool,
    },
}

/// Which wakeup a waiter for a held key can expect from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum News {
    /// None: the waiter must poll.
    None,
    /// A notification that the key may be free.
    Freed,
    /// A grant from the store's queue.
    Turn,
    /// None, but polling is rarely needed: a window ends at a known time, unless it is reopened.
    Window,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next {
    Enter(Validity),
    /// Retry at `at`, or earlier on a wakeup. `new_owner` is set if the current owner must not be reused.
    Again {
        at: Moment,
        fresh: bool,
    },
    GiveUp(Reason),
}

/// Why a request ended without a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Reason {
    Busy,
    Store,
    /// Grants arrived too late to be used, or the store returned `Spent` for new owners.
    TooLate,
}

/// The retry state of one acquisition.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Retry {
    terms: Terms,
    started: Moment,
    deadline: Moment,
    attempts: u32,
    failures: u32,
    /// The last attempt has failed.
    has_just_failed: bool,
    spent: u32,
    /// The last outcome was `Spent`.
    was_spent: bool,
    /// Until then, the key may be held by an owner that this same call has abandoned, which must not be reported as
    /// busy.
    in_own_way: Moment,
    /// Why that owner was abandoned. It is reported instead of `Busy`.
    left_behind: Reason,
    /// When the lease that blocked the last attempt expires, according to the store.
    over_at: Moment,
}

impl Retry {
    pub(crate) fn new(policy: Terms, wait: Wait, now: Moment) -> Self {
        let deadline = match wait {
            Wait::AtMost(limit) => now + limit,
            Wait::Forever => Moment::NEVER,
        };
        Self {
            terms: policy,
            started: now,
            deadline,
            attempts: 0,
            failures: 0,
            has_just_failed: false,
            spent: 0,
            was_spent: false,
            in_own_way: now,
            left_behind: Reason::Busy,
            over_at: Moment::NEVER,
        }
    }

    pub(crate) fn deadline(&self) -> Moment {
        self.deadline
    }

    /// How many attempts have failed.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    pub(crate) fn has_attempted(&self) -> bool {
        self.attempts > 0
    }

    /// How long the store should keep this waiter in its queue after an attempt sent at `now`.
    pub(crate) fn stays(&self, now: Moment) -> Duration {
        if now < self.deadline { STAYS } else { Duration::ZERO }
    }

    /// The validity of a queue grant. It is a late response to the request sent at `sent`, so the lease counts from
    /// then. `None` if too little seems to remain at `now`, in which case another attempt must fetch the actual expiry.
    pub(crate) fn turn(&self, sent: Moment, now: Moment, random: u64) -> Option<Validity> {
        let validity = Validity::granted(self.terms, sent, now, self.terms.ttl, random);
        // The lease counts from `sent`, but `max_hold` counts from `now`.
        (self.started <= sent && sent <= now && validity.is_fresh(now))
            .then(|| validity.passed_on(self.terms, now))
    }

    /// The timeout of an attempt sent at `now`, if the store responds to nothing. The last attempt gets at least a
    /// second.
    pub(crate) fn attempt_timeout(&self, now: Moment) -> Duration {
        let max = max_attempt_timeout(self.terms.ttl);
        if self.deadline == self.started {
            return max;
        }
        max.min(now.until(self.deadline).max(Duration::from_secs(1)))
    }

    /// How long an attempt sent at `now` may wait in the store's queue.
    pub(crate) fn queue_timeout(&self, now: Moment) -> Duration {
        let max = queue_timeout::within(max_attempt_timeout(self.terms.ttl));
        now.until(Backoff::new(self.started, self.deadline).throttled_until()).clamp(max / 16, max)
    }

    /// Records the outcome of an attempt sent at `sent` and completed at `now`, and returns the next step.
    pub(crate) fn answered(&mut self, sent: Moment, now: Moment, outcome: Answer, random: u64) -> Next {
        let had_failed =
            std::mem::replace(&mut self.has_just_failed, matches!(outcome, Answer::Failed { .. }));
        let step = match outcome {
            Answer::Granted { remaining } => {
                let validity = Validity::granted(self.terms, sent, now, remaining, random);
                if now < validity.stop_at() {
                    Next::Enter(validity)
                } else {
                    (self.in_own_way, self.left_behind) = (now + remaining, Reason::TooLate);
                    self.again(sent, now, Reason::TooLate, true, random)
                }
            }
            Answer::Taken { remaining, undone: rolled_back, news: wakeup } => {
                // `Held` right after `Spent` means that an earlier owner of this call has used the window.
                let is_own = std::mem::take(&mut self.was_spent) && wakeup == News::Window;
                let reason = if is_own || sent < self.in_own_way { self.left_behind } else { Reason::Busy };
                if wakeup == News::Window && self.deadline < now + remaining {
                    return Next::GiveUp(reason);
                }
                if wakeup == News::None && self.has_changed_hands(now, remaining) {
                    self.attempts = self.attempts.min(CHANGED);
                }
                let mut delay = match wakeup {
                    News::Turn => told(random),
                    News::Freed if self.attempts >= GROWN => told(random),
                    News::None if self.attempts >= GROWN && now.since(self.started) >= LONG_WAIT => {
                        told(random)
                    }
                    News::Window => remaining.min(REOPENED) + drawn(AFTER_EXPIRY, random),
                    News::Freed | News::None => full_jitter(self.attempts, random),
                };
                if !remaining.is_zero() {
                    delay = delay.min(remaining + drawn(AFTER_EXPIRY, random));
                }
                self.again_after(delay, sent, now, reason, rolled_back)
            }
            Answer::Spent => {
                self.spent += 1;
                (self.was_spent, self.left_behind) = (true, Reason::TooLate);
                if self.spent <= MOST_SPENT {
                    Next::Again { at: now, fresh: true }
                } else {
                    Next::GiveUp(Reason::TooLate)
                }
            }
            Answer::Failed { undone: rolled_back } => {
                self.failures += 1;
                if rolled_back {
                    (self.in_own_way, self.left_behind) = (now + self.terms.ttl, Reason::Store);
                }
                if self.deadline == self.started && self.failures == 1 {
                    Next::Again { at: now, fresh: rolled_back }
                } else if now >= self.deadline && had_failed {
                    // Another attempt could take as long as this one.
                    Next::GiveUp(Reason::Store)
                } else {
                    self.again(sent, now, Reason::Store, rolled_back, random)
                }
            }
        };
        self.attempts += 1;
        step
    }

    /// Like [`on_outcome`](Self::on_outcome), for an attempt that the store has throttled with `error`.
    pub(crate) fn throttled(
        &mut self,
        now: Moment,
        error: &StoreError,
        rolled_back: bool,
        random: u64,
    ) -> Next {
        self.answered(now, now, Answer::Failed { undone: rolled_back }, random);
        match Backoff::new(self.started, self.deadline).retry_at(error, now, random) {
            Some(at) => Next::Again { at, fresh: rolled_back },
            None => Next::GiveUp(Reason::Store),
        }
    }

    /// Whether the key, now held for another `remaining`, has a different holder than at the last attempt.
    fn has_changed_hands(&mut self, now: Moment, remaining: Duration) -> bool {
        if remaining.is_zero() {
            return false;
        }
        let before = std::mem::replace(&mut self.over_at, now + remaining);
        // A renewal moves the end of a lease by a third of its ttl, and all holders usually have the same
        // ttl. A smaller move means a new holder.
        before + ON_THE_WAY < self.over_at && self.over_at < before + self.terms.ttl / 4
    }

    fn again(&self, sent: Moment, now: Moment, reason: Reason, new_owner: bool, random: u64) -> Next {
        self.again_after(full_jitter(self.attempts, random), sent, now, reason, new_owner)
    }

    fn again_after(
        &self,
        delay: Duration,
        sent: Moment,
        now: Moment,
        reason: Reason,
        new_owner: bool,
    ) -> Next {
        if sent >= self.deadline {
            return Next::GiveUp(reason);
        }
        Next::Again { at: (now + delay).min(self.deadline.max(now)), fresh: new_owner }
    }
}

/// The timeout of an attempt if the store is responding to other requests, or if the caller does not wait.
pub(crate) fn max_attempt_timeout(ttl: Duration) -> Duration {
    (ttl / 6).clamp(Duration::from_secs(1), Duration::from_secs(5))
}

/// The delay before polling a key that is held in this process. `reports_waiters` is whether the store reports remote
/// waiters to the holder.
pub(crate) fn behind_local_holder(reports_waiters: bool, random: u64) -> Duration {
    // A request in flight would prevent a handoff.
    if reports_waiters { told(random) } else { MAX_RELAY + full_jitter(0, random) }
}

/// About a second, with jitter: the delay between polls of a waiter that relies on wakeups.
fn told(random: u64) -> Duration {
    TOLD * 19 / 20 + drawn(TOLD / 10, random)
}

/// The backoff after attempt number `attempt` (from 0): uniformly random up to 25 ms, 50 ms, … 1 s, so that waiters
/// that start together spread out (M. Brooker, "Exponential Backoff and Jitter", AWS Architecture Blog, 2015).
pub(crate) fn full_jitter(attempt: u32, random: u64) -> Duration {
    let max = FIRST.saturating_mul(1 << attempt.min(10)).min(LONGEST);
    drawn(max, random).max(SHORTEST)
}

/// A uniformly random duration from zero to `max`.
pub(crate) fn drawn(max: Duration, random: u64) -> Duration {
    let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(random % nanos.saturating_add(1).max(1))
}
