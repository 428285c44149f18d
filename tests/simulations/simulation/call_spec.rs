//! A randomly generated lock call: its options, and what its holder does with the lock.

use std::time::Duration;

use lockattr::{LockBuilder, Locker, OnCancel, OnLost, Wait};

use super::scenario::{InjectedBug, Job, Scenario, Sharing};
use crate::rng::Rng;

#[derive(Clone, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct CallSpec {
    pub(super) keys: Vec<String>,
    pub(super) expires: Duration,
    pub(super) wait: Wait,
    pub(super) renew: bool,
    pub(super) min_hold: Option<Duration>,
    pub(super) max_hold: Option<Duration>,
    pub(super) once_per: Option<Duration>,
    pub(super) rerun_failed: bool,
    pub(super) records_outcome: bool,
    pub(super) sharing: Sharing,
    pub(super) style: CallStyle,
    /// Applies unless the style is `Expire`.
    pub(super) on_cancel: OnCancel,
    pub(super) steps: usize,
    /// The body panics after that many steps.
    pub(super) panic_at_step: Option<usize>,
    pub(super) cancel: Option<Cancel>,
    /// Whether the body reports a failure.
    pub(super) fails: bool,
    /// The machine is partitioned for this long when the body ends.
    pub(super) outage_after_body: Option<Duration>,
}

/// How the lock is acquired and released.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallStyle {
    /// A guard that is released.
    ReleaseGuard,
    /// A guard that is dropped.
    DropGuard,
    /// A body that stops when the lock is lost.
    Run,
    /// A body that continues without the lock.
    ContinueOnLoss,
    /// A body that locks its own key again, which must fail.
    SelfDeadlock,
    /// A body that reenters its own lock, works there, and continues afterwards.
    Reentrant,
    /// A body that runs to its end if its call is dropped.
    Finish,
    /// A body whose lease is left to expire if it is stopped midway.
    Expire,
}

/// When to cancel the call, or its body, by dropping its future.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cancel {
    AfterPolls(usize),
    After(Duration),
}

impl CallSpec {
    pub(super) fn random(scenario: &Scenario, rng: &mut Rng) -> Self {
        let has_permits = matches!(scenario.sharing, Sharing::Permits(_));
        let key_count =
            if scenario.short_sections || has_permits || rng.percent(70) { 1 } else { 2 + rng.below(2) };
        let keys = (0..key_count).map(|_| format!("key-{}", rng.below(scenario.keys))).collect();

        let expires = rng.pick(scenario.ttls);
        let wait = match rng.below(5) {
            _ if scenario.short_sections => Wait::Forever,
            0 => Wait::AtMost(Duration::ZERO),
            1 => Wait::AtMost(rng.duration_up_to(expires / 2)),
            2 => Wait::AtMost(rng.duration_up_to(expires * 3)),
            _ => Wait::Forever,
        };

        let steps = if scenario.short_sections { 0 } else { rng.below(4) };
        let is_exclusive = scenario.sharing == Sharing::Exclusive || rng.percent(25);
        let min_hold = rng.percent(12).then(|| rng.duration_up_to(expires));

        let spec = Self {
            keys,
            expires,
            wait,
            renew: rng.percent(88),
            min_hold,
            max_hold: rng
                .percent(10)
                .then(|| min_hold.unwrap_or_default() + rng.duration_up_to(expires) + MAX_HOLD_MARGIN),
            once_per: None,
            rerun_failed: false,
            records_outcome: false,
            sharing: if is_exclusive { Sharing::Exclusive } else { scenario.sharing },
            style: rng.pick(&[
                CallStyle::ReleaseGuard,
                CallStyle::DropGuard,
                CallStyle::Run,
                CallStyle::Run,
                CallStyle::Run,
                CallStyle::ContinueOnLoss,
                CallStyle::SelfDeadlock,
                CallStyle::Reentrant,
            ]),
            on_cancel: if scenario.settles && scenario.bug != Some(InjectedBug::SkipsSettling) {
                OnCancel::Settle
            } else {
                OnCancel::Release
            },
            steps,
            panic_at_step: rng.percent(scenario.panic_percent).then(|| rng.below(steps + 1)),
            cancel: rng.percent(scenario.cancelled_percent).then(|| {
                if rng.percent(50) {
                    Cancel::AfterPolls(rng.below(12))
                } else {
                    Cancel::After(rng.duration_up_to(expires * 2))
                }
            }),
            fails: false,
            outage_after_body: None,
        };

        let mut spec = match scenario.job {
            Some(job) => spec.into_job(job, scenario, rng),
            None => spec,
        };
        if scenario.has_on_cancel && rng.percent(50) {
            let may_expire = spec.renew && spec.min_hold.is_none();
            spec.style = if may_expire && rng.percent(50) { CallStyle::Expire } else { CallStyle::Finish };
        }
        spec
    }

    fn into_job(mut self, job: Job, scenario: &Scenario, rng: &mut Rng) -> Self {
        (self.once_per, self.min_hold, self.rerun_failed) = (job.once_per, job.min_hold, job.rerun_failed);
        self.records_outcome = job.records_outcome;
        self.max_hold = None;
        if job.once_per.is_some() {
            self.keys.truncate(1);
        }
        if self.wait == Wait::Forever {
            // A window or minimum hold may outlast the run.
            self.wait = Wait::AtMost(rng.duration_up_to(self.expires / 10));
        }
        if matches!(self.style, CallStyle::SelfDeadlock | CallStyle::Reentrant) {
            self.style = CallStyle::Run;
        }
        if rng.percent(scenario.cancelled_percent) {
            // Cancelling the first request in flight leaves a grant that no body uses.
            self.cancel = Some(Cancel::After(rng.duration_up_to(scenario.max_delay * 2)));
        }
        self.fails = rng.percent(30);
        self.outage_after_body = (scenario.partitions && rng.percent(job.outage_percent))
            .then(|| self.expires + rng.duration_up_to(self.expires));
        self
    }

    /// Gives a request the same sharing mode as this call.
    pub(super) fn share(&self, builder: LockBuilder) -> LockBuilder {
        match self.sharing {
            Sharing::Exclusive => builder,
            Sharing::Readers => builder.read(true),
            Sharing::Permits(max) => builder.permits(max),
        }
    }

    pub(super) fn builder(&self, locker: &Locker, op: u64) -> LockBuilder {
        let mut builder = self
            .share(lockattr::__private::templated(locker, &op.to_string(), &self.keys))
            .expires(self.expires)
            .wait(self.wait)
            .renew(self.renew)
            .rerun_failed(self.rerun_failed)
            .record_outcome(self.records_outcome)
            .on_cancel(if self.style == CallStyle::Expire { OnCancel::Expire } else { self.on_cancel })
            .on_lost(if self.style == CallStyle::ContinueOnLoss { OnLost::Continue } else { OnLost::Cancel });
        if let Some(min) = self.min_hold {
            builder = builder.min_hold(min);
        }
        if let Some(window) = self.once_per {
            builder = builder.once_per(window);
        }
        if let Some(max) = self.max_hold {
            builder = builder.max_hold(max);
        }
        builder
    }

    /// Whether this call waits for `key` and no other.
    pub(super) fn waits_only_for(&self, key: &str) -> bool {
        self.wait != Wait::AtMost(Duration::ZERO) && self.keys.iter().all(|mine| mine == key)
    }

    /// Whether this call waits for `key` and others.
    pub(super) fn waits_for_more_than(&self, key: &str) -> bool {
        let waits = self.wait != Wait::AtMost(Duration::ZERO);
        waits && self.keys.iter().any(|mine| mine == key) && !self.waits_only_for(key)
    }
}

const MAX_HOLD_MARGIN: Duration = Duration::from_millis(1);
