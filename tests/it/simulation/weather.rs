//! The conditions of a run: how many take part, what the network does, and what else goes wrong.
//!
//! Invariant: all of it follows from the seed.

use std::time::Duration;

use super::chance::Chance;

/// Several keys, taken one by one, need a round trip each, and an attempt has only a second.
pub(super) const ONE_BY_ONE_DELAY: Duration = Duration::from_millis(100);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const TTLS: &[&[Duration]] =
    &[&[ms(100), ms(250), ms(1_000)], &[ms(1_000), ms(3_000)], &[ms(2_000), ms(10_000)], &[ms(60_000)]];

/// A permanent flaw, mostly of the store. The checks must find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The store loses all records now and then, as without persistence.
    Forgets,
    /// The store's clock jumps forward.
    ClockJumpsForth,
    /// The store grants a key although another has a live lease of it.
    StealsLive,
    /// A release frees the key, whoever holds it.
    FreesForeign,
    /// A renewal succeeds for every owner.
    RenewsForeign,
    /// The store does not recognise the owner of a repeated request.
    ForgetsOwner,
    /// The token is a counter that starts again with each record.
    CountsFromOne,
    /// The store says that a free key is taken, and that a live lease is lost.
    Lies,
    /// The store ignores a minimum hold.
    ForgetsKeep,
    /// The clocks of machines run slow by a third.
    SlowMachines,
}

/// How requests share a key, unless they want it alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Nothing,
    Readers,
    Permits(u32),
}

#[expect(clippy::struct_excessive_bools, reason = "the events are independent")]
#[derive(Clone, Debug)]
pub(super) struct Weather {
    pub(super) machines: usize,
    pub(super) tasks: usize,
    pub(super) keys: usize,
    pub(super) rounds: usize,
    /// The possible lengths of a lease.
    pub(super) ttls: &'static [Duration],
    /// The longest delay of a request, and of an answer.
    pub(super) delay: Duration,
    /// Of a hundred requests, how many are lost, or lose their answers.
    pub(super) lost: u64,
    pub(super) refused: u64,
    /// How many arrive a second time.
    pub(super) repeated: u64,
    /// How many fail for their caller, but still arrive later.
    pub(super) late: u64,
    /// How much later, and when a repeated one arrives again, at most.
    pub(super) belated: Duration,
    pub(super) cuts: bool,
    pub(super) pauses: bool,
    pub(super) jumps: bool,
    pub(super) crashes: bool,
    pub(super) forced: bool,
    pub(super) shutdowns: bool,
    pub(super) back_steps: bool,
    /// Largest drift of a machine's clock, in parts per million.
    pub(super) drift: u64,
    /// Of a hundred requests for locks, how many are dropped half way.
    pub(super) cancelled: u64,
    pub(super) panics: u64,
    pub(super) lock_delay: Duration,
    pub(super) atomic_many: bool,
    pub(super) keep: bool,
    pub(super) hints: bool,
    /// Whether waiters have a place in the store's queue. This needs `hints`.
    pub(super) queue: bool,
    /// Whether a store without a queue has a waitlist.
    pub(super) waitlist: bool,
    /// Every request is for one key, waits, and has a section that takes no time.
    pub(super) brief: bool,
    pub(super) sharing: Sharing,
    pub(super) flaw: Option<Flaw>,
}

impl Weather {
    pub(super) fn of(chance: &mut Chance) -> Self {
        let stormy = chance.percent(60);
        let noisy = stormy && chance.percent(70);
        let share = |chance: &mut Chance, most: usize| {
            if noisy { u64::try_from(chance.below(most)).unwrap_or_default() } else { 0 }
        };
        let ttls = chance.pick(TTLS);
        let delays = [ms(0), ms(1), ms(5), ms(30), ms(400)];
        let mut weather = Self {
            machines: 1 + chance.below(3),
            tasks: 1 + chance.below(4),
            keys: 1 + chance.below(3),
            rounds: 1 + chance.below(3),
            ttls,
            delay: chance.pick(if stormy { &delays } else { &delays[..3] }),
            lost: share(chance, 25),
            refused: share(chance, 10),
            repeated: share(chance, 15),
            late: share(chance, 15),
            belated: ttls.iter().copied().max().unwrap_or_default() * 2,
            cuts: stormy && chance.percent(40),
            pauses: stormy && chance.percent(40),
            jumps: stormy && chance.percent(25),
            crashes: stormy && chance.percent(25),
            forced: chance.percent(20),
            shutdowns: chance.percent(15),
            back_steps: stormy && chance.percent(25),
            drift: if chance.percent(50) { 10_000 } else { 0 },
            cancelled: chance.pick(&[0, 0, 15, 50]),
            panics: chance.pick(&[0, 0, 10]),
            lock_delay: chance.pick(&[ms(0), ms(0), ms(250)]),
            atomic_many: chance.percent(50),
            keep: chance.percent(70),
            hints: chance.percent(70),
            queue: chance.percent(70),
            waitlist: chance.percent(70),
            brief: false,
            sharing: Sharing::Nothing,
            flaw: None,
        };
        if weather.is_calm() {
            weather.delay = weather.small_delay();
            if !weather.atomic_many {
                weather.delay = weather.delay.min(ONE_BY_ONE_DELAY);
            }
        }
        weather
    }

    /// A delay that leaves room for a few round trips in the shortest lease, so that none is lost.
    pub(super) fn small_delay(&self) -> Duration {
        let shortest = self.ttls.iter().copied().min().unwrap_or_default();
        self.delay.min(shortest / 40)
    }

    /// Whether nothing goes wrong. Then no lease may be lost, and no free key may stay unused.
    pub(super) fn is_calm(&self) -> bool {
        self.lost + self.refused + self.repeated + self.late == 0
            && !(self.cuts || self.pauses || self.jumps || self.crashes || self.back_steps)
    }

    /// Whether requests may arrive long after their caller has gone.
    pub(super) fn is_belated(&self) -> bool {
        self.repeated + self.late > 0
    }

    pub(super) fn longest_ttl(&self) -> Duration {
        self.ttls.iter().copied().max().unwrap_or_default()
    }
}
