//! The life of a held lease, as a state machine without I/O: when to renew, when it is lost, and why.
//!
//! Invariants: the deadline only moves forward, a loss is final, and a lease never counts as held for longer
//! than the store keeps it, counted from before the request was sent.

mod pin;

use std::time::Duration;

use self::pin::Pin;
pub(crate) use super::cleanup::Cleanup;
use crate::error::LossCause;
use crate::time::{Moment, valid_until};

/// Stop the body at least this long before the lease expires in the store, so that it is gone when the next
/// holder starts.
const LEAST_MARGIN: Duration = Duration::from_millis(50);
/// First pause after a renewal that failed.
const FIRST_RETRY: Duration = Duration::from_millis(50);

/// How a lease stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    Held,
    Lost(LossCause),
    Closed,
}

/// What to do about a lease next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Due {
    Renew,
    At(Moment),
    /// It is lost or closed.
    Nothing,
}

/// What a caller decides about a lease once, when it takes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Terms {
    pub(crate) ttl: Duration,
    pub(crate) renews: bool,
    pub(crate) max_hold: Option<Duration>,
}

/// A held lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Validity {
    terms: Terms,
    entered: Moment,
    /// How long the last grant or renewal lasts. Margins and intervals are shares of this.
    span: Duration,
    valid_until: Moment,
    renew_at: Moment,
    ends_at: Moment,
    failures: u32,
    stopped_by: LossCause,
    standing: Standing,
    /// When the loss was noticed.
    lost_at: Moment,
    pin: Pin,
}

impl Validity {
    /// A lease that was asked for at `sent`, and that the store, answering at `now`, says lasts `remaining`.
    pub(crate) fn granted(terms: Terms, sent: Moment, now: Moment, remaining: Duration, random: u64) -> Self {
        let mut term = Self {
            terms,
            entered: sent,
            span: terms.ttl,
            valid_until: sent,
            renew_at: Moment::NEVER,
            ends_at: terms.max_hold.map_or(Moment::NEVER, |most| now + most),
            failures: 0,
            stopped_by: LossCause::Expired,
            standing: Standing::Held,
            lost_at: Moment::default(),
            pin: Pin::default(),
        };
        term.extend(sent, remaining, random);
        term
    }

    /// The moment from which the lease counts as lost.
    pub(crate) fn stop_at(&self) -> Moment {
        self.runs_out_at().min(self.ends_at)
    }

    /// The same, without regard to `max_hold`.
    fn runs_out_at(&self) -> Moment {
        self.valid_until - (self.span / 10).max(LEAST_MARGIN)
    }

    pub(crate) fn has_max_hold(&self) -> bool {
        self.terms.max_hold.is_some()
    }

    pub(crate) fn entered(&self) -> Moment {
        self.entered
    }

    /// How the lease stood at the last check.
    pub(crate) fn standing(&self) -> Standing {
        self.standing
    }

    /// How the lease stands at `now`. Once lost, always lost.
    pub(crate) fn check(&mut self, now: Moment) -> Standing {
        if self.standing == Standing::Held && now >= self.stop_at() {
            let cause = if now >= self.ends_at { LossCause::MaxHold } else { self.stopped_by };
            self.standing = Standing::Lost(cause);
            self.lost_at = now;
        }
        self.standing
    }

    /// How long after its deadline a loss was noticed.
    pub(crate) fn noticed_after(&self) -> Duration {
        self.lost_at.since(self.stop_at())
    }

    /// What to do next, as of `now`.
    pub(crate) fn due(&mut self, now: Moment) -> Due {
        if self.check(now) != Standing::Held {
            Due::Nothing
        } else if self.renew_at <= now {
            Due::Renew
        } else {
            Due::At(self.renew_at.min(self.stop_at()))
        }
    }

    /// How long a renewal sent at `now` may take before it is tried again.
    pub(crate) fn renewal_timeout(&self, now: Moment) -> Duration {
        let attempt = (self.span / 6).clamp(Duration::from_millis(20), Duration::from_secs(5));
        attempt.min(now.until(self.stop_at()))
    }

    /// Takes the store's answer to a renewal that was sent at `sent`. Returns whether it came late, with less
    /// than a fifth of the lease left.
    pub(crate) fn renewed(&mut self, sent: Moment, now: Moment, remaining: Duration, random: u64) -> bool {
        if self.check(now) != Standing::Held {
            return false;
        }
        let late = now.until(self.valid_until) < self.span / 5;
        self.pin.renewed(sent);
        self.extend(sent, remaining, random);
        late
    }

    /// Brings the first renewal forward. `shorten` maps the time from the request to that renewal.
    pub(crate) fn renew_early(&mut self, shorten: impl FnOnce(Duration) -> Duration) {
        if self.terms.renews {
            self.renew_at = self.entered + shorten(self.entered.until(self.renew_at));
        }
    }

    /// Whether the last renewal failed.
    pub(crate) fn is_retrying(&self) -> bool {
        self.failures > 0
    }

    /// A renewal failed. That is not a loss: it is tried again until the deadline.
    pub(crate) fn renewal_failed(&mut self, now: Moment, random: u64) {
        let most = self.span / 12;
        let pause = FIRST_RETRY.saturating_mul(1 << self.failures.min(10)).min(most);
        self.failures += 1;
        if self.terms.renews {
            self.renew_at = now + share(pause, 50 + random % 51);
        }
    }

    /// Delays the next renewal as the store has asked, but by at most half of the time that is left for it.
    pub(crate) fn defer_renewal(&mut self, now: Moment, delay: Duration) {
        self.renew_at = self.renew_at.max(now + delay.min(now.until(self.stop_at()) / 2));
    }

    /// Marks the lease as lost at `now` for this reason, unless it was lost or closed before.
    pub(crate) fn lose(&mut self, cause: LossCause, now: Moment) {
        if self.standing == Standing::Held {
            (self.standing, self.lost_at) = (Standing::Lost(cause), now);
        }
    }

    /// The application has a statement that may pin the lease at any time.
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(crate) fn may_be_pinned(&mut self) {
        self.pin.perhaps();
    }

    /// A transaction of the application kept the lease from everybody else at `now`.
    pub(crate) fn pinned(&mut self, now: Moment) {
        self.pin.seen(now);
    }

    /// The store said at `now` that no transaction keeps the lease.
    pub(crate) fn not_pinned(&mut self, now: Moment) {
        self.pin.ended(now);
    }

    /// Nothing is known about transactions any more.
    pub(crate) fn forget_pin(&mut self) {
        self.pin = Pin::default();
    }

    /// Until when the body may run on though the lease is lost, because a transaction has pinned it. `None` if the
    /// lease is not lost or not pinned.
    pub(crate) fn runs_on_until(&self) -> Option<Moment> {
        let Standing::Lost(cause) = self.standing else { return None };
        let taken_from = match cause {
            LossCause::Expired | LossCause::MaxHold | LossCause::ShutDown => self.valid_until - LEAST_MARGIN,
            LossCause::NotOurs => Moment::default(),
            LossCause::RenewalDied | LossCause::GivenBack => return None,
        };
        // `max_hold` is to end a body that hangs in its transaction, too. What is left of the lease is its time to
        // commit.
        let last = self.ends_at.max(self.runs_out_at());
        self.pin.runs_on_until(self.lost_at, taken_from).map(|until| until.min(last))
    }

    /// Whether the store should be asked if the transaction that has pinned the lost lease is still open.
    pub(crate) fn may_be_open(&self) -> bool {
        self.pin.is_open()
    }

    /// Ends the renewals. `cause` is the reason that is given when the lease runs out.
    pub(crate) fn stop_renewing(&mut self, cause: LossCause) {
        self.terms.renews = false;
        self.renew_at = Moment::NEVER;
        self.stopped_by = cause;
    }

    /// Marks the lease as being given back. Returns how it stood before.
    pub(crate) fn close(&mut self, now: Moment) -> Standing {
        let before = self.check(now);
        if before == Standing::Held {
            self.standing = Standing::Closed;
        }
        before
    }

    /// Whether enough of the lease is left at `now` for another task to begin under it.
    pub(crate) fn is_fresh(&self, now: Moment) -> bool {
        self.standing == Standing::Held
            && self.terms.renews
            && now < self.ends_at
            && now.until(self.runs_out_at()) >= self.terms.ttl / 2
    }

    /// The same lease for the next task, which begins at `now` on terms of its own. It is renewed when this
    /// one would have been.
    pub(crate) fn passed_on(&self, terms: Terms, now: Moment) -> Self {
        let ends_at = terms.max_hold.map_or(Moment::NEVER, |most| now + most);
        Self { terms, entered: now, ends_at, ..self.clone() }
    }

    fn extend(&mut self, sent: Moment, remaining: Duration, random: u64) {
        self.span = remaining.min(self.terms.ttl);
        self.valid_until = self.valid_until.max(valid_until(sent, remaining));
        self.failures = 0;
        if self.terms.renews {
            // A grant that was asked for again may have little time left. A third of its time could then be
            // too late.
            let in_time = sent.until(self.runs_out_at()) * 2 / 3;
            self.renew_at = sent + share((self.span / 3).min(in_time), 90 + random % 21);
        }
    }
}

fn share(of: Duration, percent: u64) -> Duration {
    of * u32::try_from(percent).unwrap_or(100) / 100
}

#[cfg(test)]
mod tests;
