//! The lifecycle of a held lease, as a state machine without I/O: when to renew, when it is lost, and why.
//!
//! Invariants: the deadline only moves forward, a loss is final, and a lease never counts as held for longer than the
//! store keeps it, measured from before the request was sent.

mod pin;

use std::time::Duration;

use self::pin::Pin;
pub(crate) use super::cleanup::Cleanup;
use crate::error::LossCause;
use crate::time::{Moment, valid_until};

/// The body is stopped at least this long before the lease expires in the store, so that it has ended when the next
/// holder starts.
const LEAST_MARGIN: Duration = Duration::from_millis(50);
/// The delay after the first failed renewal.
const FIRST_RETRY: Duration = Duration::from_millis(50);

/// Whether a lease is held, lost, or being released (`Closed`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Standing {
    Held,
    Lost(LossCause),
    Closed,
}

/// When a lease next needs attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Due {
    Renew,
    At(Moment),
    /// The lease is lost or closed.
    Nothing,
}

/// The settings of a lease, fixed when it is acquired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Terms {
    pub(crate) ttl: Duration,
    pub(crate) renews: bool,
    pub(crate) max_hold: Option<Duration>,
}

/// The deadlines and status of a held lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Validity {
    terms: Terms,
    entered: Moment,
    /// The duration of the last grant or renewal. Margins and intervals are fractions of this.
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
    /// Starts a lease whose request was sent at `sent`, and whose response arrived at `now` and reported `remaining`.
    pub(crate) fn granted(
        policy: Terms,
        sent: Moment,
        now: Moment,
        remaining: Duration,
        random: u64,
    ) -> Self {
        let mut validity = Self {
            terms: policy,
            entered: sent,
            span: policy.ttl,
            valid_until: sent,
            renew_at: Moment::NEVER,
            ends_at: policy.max_hold.map_or(Moment::NEVER, |max| now + max),
            failures: 0,
            stopped_by: LossCause::Expired,
            standing: Standing::Held,
            lost_at: Moment::default(),
            pin: Pin::default(),
        };
        validity.extend(sent, remaining, random);
        validity
    }

    /// The moment from which the lease counts as lost.
    pub(crate) fn stop_at(&self) -> Moment {
        self.runs_out_at().min(self.ends_at)
    }

    /// The deadline, ignoring `max_hold`.
    fn runs_out_at(&self) -> Moment {
        self.valid_until - (self.span / 10).max(LEAST_MARGIN)
    }

    pub(crate) fn has_max_hold(&self) -> bool {
        self.terms.max_hold.is_some()
    }

    pub(crate) fn entered(&self) -> Moment {
        self.entered
    }

    /// The status as of the last check.
    pub(crate) fn standing(&self) -> Standing {
        self.standing
    }

    /// Updates and returns the status at `now`. A loss is final.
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

    /// Whether a renewal is due at `now`, or else when to check again.
    pub(crate) fn due(&mut self, now: Moment) -> Due {
        if self.check(now) != Standing::Held {
            Due::Nothing
        } else if self.renew_at <= now {
            Due::Renew
        } else {
            Due::At(self.renew_at.min(self.stop_at()))
        }
    }

    /// How long a renewal sent at `now` may take before it is retried.
    pub(crate) fn renewal_timeout(&self, now: Moment) -> Duration {
        let attempt = (self.span / 6).clamp(Duration::from_millis(20), Duration::from_secs(5));
        attempt.min(now.until(self.stop_at()))
    }

    /// Applies a successful renewal that was sent at `sent`. Returns whether it was late, with less than a fifth of the
    /// lease left.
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

    /// Schedules a retry. A failed renewal is not a loss: it is retried until the deadline.
    pub(crate) fn renewal_failed(&mut self, now: Moment, random: u64) {
        let max = self.span / 12;
        let backoff = FIRST_RETRY.saturating_mul(1 << self.failures.min(10)).min(max);
        self.failures += 1;
        if self.terms.renews {
            self.renew_at = now + share(backoff, 50 + random % 51);
        }
    }

    /// Delays the next renewal at the store's request, but by at most half of the time until the deadline.
    pub(crate) fn defer_renewal(&mut self, now: Moment, delay: Duration) {
        self.renew_at = self.renew_at.max(now + delay.min(now.until(self.stop_at()) / 2));
    }

    /// Marks the lease as lost at `now` for this reason, unless it was lost or closed before.
    pub(crate) fn lose(&mut self, cause: LossCause, now: Moment) {
        if self.standing == Standing::Held {
            (self.standing, self.lost_at) = (Standing::Lost(cause), now);
        }
    }

    /// Records that the application has a statement that may pin the lease at any time.
    #[cfg(any(test, feature = "mysql", feature = "postgres", feature = "sqlite-system"))]
    pub(crate) fn may_be_pinned(&mut self) {
        self.pin.perhaps();
    }

    /// Records that a transaction of the application pinned the lease at `now`.
    pub(crate) fn pinned(&mut self, now: Moment) {
        self.pin.seen(now);
    }

    /// Records that the store reported at `now` that no transaction pins the lease.
    pub(crate) fn not_pinned(&mut self, now: Moment) {
        self.pin.ended(now);
    }

    pub(crate) fn forget_pin(&mut self) {
        self.pin = Pin::default();
    }

    /// Until when the body may continue although the lease is lost, because a transaction has pinned it. `None` if the
    /// lease is not lost or not pinned.
    pub(crate) fn runs_on_until(&self) -> Option<Moment> {
        let Standing::Lost(cause) = self.standing else { return None };
        let exclusive_until = match cause {
            LossCause::Expired | LossCause::MaxHold | LossCause::ShutDown => self.valid_until - LEAST_MARGIN,
            LossCause::NotOurs => Moment::default(),
            LossCause::RenewalDied | LossCause::GivenBack => return None,
        };
        // `max_hold` must also stop a body that hangs in its transaction. It gets the rest of the lease to commit.
        let last = self.ends_at.max(self.runs_out_at());
        self.pin.runs_on_until(self.lost_at, exclusive_until).map(|until| until.min(last))
    }

    /// Whether the transaction that pinned the lost lease may still be open, so that the store should be polled.
    pub(crate) fn may_be_open(&self) -> bool {
        self.pin.is_open()
    }

    /// Stops renewing. `cause` is reported when the lease expires.
    pub(crate) fn stop_renewing(&mut self, cause: LossCause) {
        self.terms.renews = false;
        self.renew_at = Moment::NEVER;
        self.stopped_by = cause;
    }

    /// Marks the lease as being released. Returns the previous status.
    pub(crate) fn close(&mut self, now: Moment) -> Standing {
        let before = self.check(now);
        if before == Standing::Held {
            self.standing = Standing::Closed;
        }
        before
    }

    /// Whether enough of the lease is left at `now` for another task to start under it.
    pub(crate) fn is_fresh(&self, now: Moment) -> bool {
        self.standing == Standing::Held
            && self.terms.renews
            && now < self.ends_at
            && now.until(self.runs_out_at()) >= self.terms.ttl / 2
    }

    /// The validity for the next task, which starts at `now` with its own policy. The renewal time is unchanged.
    pub(crate) fn passed_on(&self, policy: Terms, now: Moment) -> Self {
        let ends_at = policy.max_hold.map_or(Moment::NEVER, |max| now + max);
        Self { terms: policy, entered: now, ends_at, ..self.clone() }
    }

    fn extend(&mut self, sent: Moment, remaining: Duration, random: u64) {
        self.span = remaining.min(self.terms.ttl);
        self.valid_until = self.valid_until.max(valid_until(sent, remaining));
        self.failures = 0;
        if self.terms.renews {
            // The grant for a repeated request may have little time left, so renewing after a third could be too late.
            let in_time = sent.until(self.runs_out_at()) * 2 / 3;
            self.renew_at = sent + share((self.span / 3).min(in_time), 90 + random % 21);
        }
    }
}

fn share(whole: Duration, percent: u64) -> Duration {
    whole * u32::try_from(percent).unwrap_or(100) / 100
}

#[cfg(test)]
mod tests;
