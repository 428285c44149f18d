//! A request for a lock, and what its holder does with the lock.

use std::time::Duration;

use lockattr::{LockBuilder, Locker, OnLost, Wait};

use super::chance::Chance;
use super::weather::{Sharing, Weather};

#[derive(Clone, Debug)]
pub(super) struct Wish {
    pub(super) keys: Vec<String>,
    pub(super) expires: Duration,
    pub(super) wait: Wait,
    pub(super) renew: bool,
    pub(super) min_hold: Option<Duration>,
    pub(super) max_hold: Option<Duration>,
    pub(super) sharing: Sharing,
    pub(super) way: Way,
    pub(super) steps: usize,
    /// The body panics after that many steps.
    pub(super) panics: Option<usize>,
    pub(super) cancel: Option<Cancel>,
}

/// How the lock is taken and given back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// A guard that is released.
    Release,
    /// A guard that is dropped.
    Drop,
    /// A body that stops when the lock is lost.
    Run,
    /// A body that continues without the lock.
    RunOn,
    /// A body that asks for its own key again.
    Again,
    /// A body that enters again under its own lock, works there, and continues afterwards.
    Reentrant,
}

/// When to give up the request, or the work that followed it, by dropping its future.
#[derive(Clone, Copy, Debug)]
pub(super) enum Cancel {
    Polls(usize),
    After(Duration),
}

impl Wish {
    pub(super) fn draw(weather: &Weather, chance: &mut Chance) -> Self {
        let has_permits = matches!(weather.sharing, Sharing::Permits(_));
        let many = if weather.brief || has_permits || chance.percent(70) { 1 } else { 2 + chance.below(2) };
        let keys = (0..many).map(|_| format!("key-{}", chance.below(weather.keys))).collect();
        let expires = chance.pick(weather.ttls);
        let wait = match chance.below(5) {
            _ if weather.brief => Wait::Forever,
            0 => Wait::AtMost(Duration::ZERO),
            1 => Wait::AtMost(chance.up_to(expires / 2)),
            2 => Wait::AtMost(chance.up_to(expires * 3)),
            _ => Wait::Forever,
        };
        let steps = if weather.brief { 0 } else { chance.below(4) };
        let is_alone = weather.sharing == Sharing::Nothing || chance.percent(25);
        let min_hold = chance.percent(12).then(|| chance.up_to(expires));
        Self {
            keys,
            expires,
            wait,
            renew: chance.percent(88),
            min_hold,
            max_hold: chance
                .percent(10)
                .then(|| min_hold.unwrap_or_default() + chance.up_to(expires) + MOMENT),
            sharing: if is_alone { Sharing::Nothing } else { weather.sharing },
            way: chance.pick(&[
                Way::Release,
                Way::Drop,
                Way::Run,
                Way::Run,
                Way::Run,
                Way::RunOn,
                Way::Again,
                Way::Reentrant,
            ]),
            steps,
            panics: chance.percent(weather.panics).then(|| chance.below(steps + 1)),
            cancel: chance.percent(weather.cancelled).then(|| {
                if chance.percent(50) {
                    Cancel::Polls(chance.below(12))
                } else {
                    Cancel::After(chance.up_to(expires * 2))
                }
            }),
        }
    }

    /// A request for these keys, which shares them like this one.
    pub(super) fn lock<K: AsRef<str>>(
        &self,
        locker: &Locker,
        keys: impl IntoIterator<Item = K>,
    ) -> LockBuilder {
        let builder = locker.lock_many(keys);
        match self.sharing {
            Sharing::Nothing => builder,
            Sharing::Readers => builder.read(true),
            Sharing::Permits(most) => builder.permits(most),
        }
    }

    pub(super) fn builder(&self, locker: &Locker, op: u64) -> LockBuilder {
        let mut builder = self
            .lock(locker, &self.keys)
            .label(op.to_string())
            .expires(self.expires)
            .wait(self.wait)
            .renew(self.renew)
            .on_lost(if self.way == Way::RunOn { OnLost::Continue } else { OnLost::Cancel });
        if let Some(least) = self.min_hold {
            builder = builder.min_hold(least);
        }
        if let Some(most) = self.max_hold {
            builder = builder.max_hold(most);
        }
        builder
    }

    /// Whether this request waits for `key` and no other.
    pub(super) fn waits_only_for(&self, key: &str) -> bool {
        self.wait != Wait::AtMost(Duration::ZERO) && self.keys.iter().all(|mine| mine == key)
    }

    /// Whether this request waits for `key` and others.
    pub(super) fn waits_for_more_than(&self, key: &str) -> bool {
        let waits = self.wait != Wait::AtMost(Duration::ZERO);
        waits && self.keys.iter().any(|mine| mine == key) && !self.waits_only_for(key)
    }
}

const MOMENT: Duration = Duration::from_millis(1);
