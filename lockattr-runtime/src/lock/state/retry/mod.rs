//! When to ask the store again, and when to give up: decisions about each answer, no I/O.
//!
//! Invariants: a request is only reported as busy after the store said "taken", and a store failure is never
//! reported as busy. The last pause ends at the deadline, and one last attempt follows it, but none after two failures in
//! a row.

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

/// Pauses between attempts are drawn up to this, then up to twice as much, and so on.
const FIRST: Duration = Duration::from_millis(25);
const LONGEST: Duration = Duration::from_secs(1);
const SHORTEST: Duration = Duration::from_millis(1);
/// A waiter that knows when a lease ends asks again up to this much later. The time is random, so that not
/// all waiters ask at once.
const AFTER_EXPIRY: Duration = Duration::from_millis(25);
/// The store tells these waiters when the key is free or granted to them. They still ask about this often, in
/// case the message is lost.
pub(super) const TOLD: Duration = Duration::from_secs(1);
/// How long the store keeps a place in its queue for a waiter that does not ask again.
const STAYS: Duration = Duration::from_secs(3);
/// A waiter for the next window asks this often whether the current one has been reopened.
const REOPENED: Duration = Duration::from_secs(60);
/// A longer wait is logged, and sends at most two requests a second. What a crash left behind has usually expired by then.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(60);
/// From this attempt on, the pauses do not grow any more.
const GROWN: u32 = 6;
/// When the key has a new holder, the pauses grow again from a tenth of a second. The key was free for a
/// moment, and a process that keeps taking it would otherwise win every time.
const CHANGED: u32 = 2;
/// The end of one lease may seem to move by this much, since some answers take longer than others.
const ON_THE_WAY: Duration = Duration::from_millis(10);
/// A store that answers "spent" more often than this to one request breaks the contract.
const MOST_SPENT: u32 = 3;

/// The result of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Answer {
    Granted {
        remaining: Duration,
    },
    Taken {
        remaining: Duration,
        /// Other keys of the same attempt were granted and given back.
        undone: bool,
        news: News,
    },
    Spent,
    /// Refused, unknown, or no answer in time.
    Failed {
        /// Keys of the same attempt may have been given back, and such a release may still be on its way. It
        /// would end the lease of a later attempt with the same owner.
        undone: bool,
    },
}

/// What the store will tell a waiter about a key that is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum News {
    /// Nothing: the waiter has to ask.
    None,
    /// That it may be free.
    Freed,
    /// That the store's queue has granted it the key.
    Turn,
    /// Nothing, and it rarely needs to ask: a window ends by itself, unless it is reopened.
    Window,
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Next {
    Enter(Validity),
    /// Ask again at that moment, or sooner on a hint. `fresh` is for a new owner, since the old one is used
    /// up.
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
    /// Grants came too late to be used, or the store answered "spent" to new owners.
    TooLate,
}

/// One request on its way to a lease.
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
    /// The last answer was "spent".
    was_spent: bool,
    /// Until this moment the key may be taken by an earlier owner of this same request. That must not be
    /// reported as busy.
    in_own_way: Moment,
    /// What to report instead: why that owner was given up.
    left_behind: Reason,
    /// When the lease ends that last kept this request from the key, as far as the store said.
    over_at: Moment,
}

impl Retry {
    pub(crate) fn new(terms: Terms, wait: Wait, now: Moment) -> Self {
        let deadline = match wait {
            Wait::AtMost(limit) => now + limit,
            Wait::Forever => Moment::NEVER,
        };
        Self {
            terms,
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

    /// How long the store is to keep a place in its queue after an attempt sent at `now`.
    pub(crate) fn stays(&self, now: Moment) -> Duration {
        if now < self.deadline { STAYS } else { Duration::ZERO }
    }

    /// The store's queue has granted the key. That is the late answer to a request that was sent at `asked`,
    /// so the lease counts from then. `None` if too little of it is left at `now`: the store has to be asked
    /// how much.
    pub(crate) fn turn(&self, asked: Moment, now: Moment, random: u64) -> Option<Validity> {
        let term = Validity::granted(self.terms, asked, now, self.terms.ttl, random);
        // The lease counts from `asked`, but the time that the holder may have the lock (`max_hold`) counts
        // from `now`.
        (self.started <= asked && asked <= now && term.is_fresh(now)).then(|| term.passed_on(self.terms, now))
    }

    /// How long an attempt sent at `now` may take if the store is silent. The last one gets at least a second.
    pub(crate) fn attempt_timeout(&self, now: Moment) -> Duration {
        let most = max_attempt_timeout(self.terms.ttl);
        if self.deadline == self.started {
            return most;
        }
        most.min(now.until(self.deadline).max(Duration::from_secs(1)))
    }

    /// How long an attempt sent at `now` may wait in the store's queue.
    pub(crate) fn queue_timeout(&self, now: Moment) -> Duration {
        let most = queue_timeout::within(max_attempt_timeout(self.terms.ttl));
        now.until(Backoff::new(self.started, self.deadline).throttled_until()).clamp(most / 16, most)
    }

    /// Takes the answer, received at `now`, to an attempt that was sent at `sent`, and says what to do next.
    pub(crate) fn answered(&mut self, sent: Moment, now: Moment, answer: Answer, random: u64) -> Next {
        let had_failed =
            std::mem::replace(&mut self.has_just_failed, matches!(answer, Answer::Failed { .. }));
        let step = match answer {
            Answer::Granted { remaining } => {
                let term = Validity::granted(self.terms, sent, now, remaining, random);
                if now < term.stop_at() {
                    Next::Enter(term)
                } else {
                    (self.in_own_way, self.left_behind) = (now + remaining, Reason::TooLate);
                    self.again(sent, now, Reason::TooLate, true, random)
                }
            }
            Answer::Taken { remaining, undone, news } => {
                // The first "taken" after "spent": an earlier owner of this request has used up the window.
                let is_own = std::mem::take(&mut self.was_spent) && news == News::Window;
                let reason = if is_own || sent < self.in_own_way { self.left_behind } else { Reason::Busy };
                if news == News::Window && self.deadline < now + remaining {
                    return Next::GiveUp(reason);
                }
                if news == News::None && self.has_changed_hands(now, remaining) {
                    self.attempts = self.attempts.min(CHANGED);
                }
                let mut pause = match news {
                    News::Turn => told(random),
                    News::Freed if self.attempts >= GROWN => told(random),
                    News::None if self.attempts >= GROWN && now.since(self.started) >= LONG_WAIT => {
                        told(random)
                    }
                    News::Window => remaining.min(REOPENED) + drawn(AFTER_EXPIRY, random),
                    News::Freed | News::None => full_jitter(self.attempts, random),
                };
                if !remaining.is_zero() {
                    pause = pause.min(remaining + drawn(AFTER_EXPIRY, random));
                }
                self.again_after(pause, sent, now, reason, undone)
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
            Answer::Failed { undone } => {
                self.failures += 1;
                if undone {
                    (self.in_own_way, self.left_behind) = (now + self.terms.ttl, Reason::Store);
                }
                if self.deadline == self.started && self.failures == 1 {
                    Next::Again { at: now, fresh: undone }
                } else if now >= self.deadline && had_failed {
                    // Another attempt could take as long as this one.
                    Next::GiveUp(Reason::Store)
                } else {
                    self.again(sent, now, Reason::Store, undone, random)
                }
            }
        };
        self.attempts += 1;
        step
    }

    /// Like [`answered`](Self::answered), for an attempt that the store has throttled with `error`.
    pub(crate) fn throttled(&mut self, now: Moment, error: &StoreError, undone: bool, random: u64) -> Next {
        self.answered(now, now, Answer::Failed { undone }, random);
        match Backoff::new(self.started, self.deadline).retry_at(error, now, random) {
            Some(at) => Next::Again { at, fresh: undone },
            None => Next::GiveUp(Reason::Store),
        }
    }

    /// Whether the key, which is taken for `remaining` from `now`, is held by another lease than at the last
    /// attempt.
    fn has_changed_hands(&mut self, now: Moment, remaining: Duration) -> bool {
        if remaining.is_zero() {
            return false;
        }
        let before = std::mem::replace(&mut self.over_at, now + remaining);
        // A renewal moves the end of a lease by a third of its ttl, and all holders usually have the same
        // ttl. A smaller move means a new holder.
        before + ON_THE_WAY < self.over_at && self.over_at < before + self.terms.ttl / 4
    }

    fn again(&self, sent: Moment, now: Moment, reason: Reason, fresh: bool, random: u64) -> Next {
        self.again_after(full_jitter(self.attempts, random), sent, now, reason, fresh)
    }

    fn again_after(&self, pause: Duration, sent: Moment, now: Moment, reason: Reason, fresh: bool) -> Next {
        if sent >= self.deadline {
            return Next::GiveUp(reason);
        }
        Next::Again { at: (now + pause).min(self.deadline.max(now)), fresh }
    }
}

/// How long an attempt may take if the store is answering others, or if the caller does not wait.
pub(crate) fn max_attempt_timeout(ttl: Duration) -> Duration {
    (ttl / 6).clamp(Duration::from_secs(1), Duration::from_secs(5))
}

/// The pause of a waiter whose key is held in its own process. `is_told`: the store reports other waiters to the holder.
pub(crate) fn behind_local_holder(is_told: bool, random: u64) -> Duration {
    // A request in flight would prevent a handoff.
    if is_told { told(random) } else { MAX_RELAY + full_jitter(0, random) }
}

/// The pause of a waiter that the store tells about the key: about a second, and not the same for all.
fn told(random: u64) -> Duration {
    TOLD * 19 / 20 + drawn(TOLD / 10, random)
}

/// The pause after the attempt number `attempt` (from 0): evenly drawn up to 25 ms, 50 ms, … 1 s. So waiters that start
/// together do not stay together (M. Brooker, "Exponential Backoff and Jitter", AWS Architecture Blog, 2015).
pub(crate) fn full_jitter(attempt: u32, random: u64) -> Duration {
    let most = FIRST.saturating_mul(1 << attempt.min(10)).min(LONGEST);
    drawn(most, random).max(SHORTEST)
}

/// A duration evenly drawn from zero to `most`.
pub(crate) fn drawn(most: Duration, random: u64) -> Duration {
    let nanos = u64::try_from(most.as_nanos()).unwrap_or(u64::MAX);
    Duration::from_nanos(random % nanos.saturating_add(1).max(1))
}
