//! The parameters of a run: the size of the workload, the network's behaviour, and the other faults.
//!
//! Invariant: all of them are derived from the seed.

use std::time::Duration;

use super::chance::Chance;

/// Acquiring keys one by one takes a round trip each, and an attempt times out after a second.
pub(super) const ONE_BY_ONE_DELAY: Duration = Duration::from_millis(100);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const TTLS: &[&[Duration]] =
    &[&[ms(100), ms(250), ms(1_000)], &[ms(1_000), ms(3_000)], &[ms(2_000), ms(10_000)], &[ms(60_000)]];

/// A deliberate bug, mostly in the store, which the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    /// The store loses all records now and then, as without persistence.
    Forgets,
    /// The store's clock jumps forward.
    ClockJumpsForth,
    /// The store grants a key although another owner has a live lease on it.
    StealsLive,
    /// A release frees the key, whoever holds it.
    FreesForeign,
    /// A renewal succeeds for every owner.
    RenewsForeign,
    /// The store does not recognise the owner of a repeated request.
    ForgetsOwner,
    /// The token is a counter that keeps restarting.
    CountsFromOne,
    /// The store reports a free key as held, and a live lease as lost.
    Lies,
    /// The store ignores a minimum hold.
    ForgetsKeep,
    /// The clocks of machines run slow by a third.
    SlowMachines,
}

/// How the non-exclusive calls share a key.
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
    /// The TTLs that calls choose from.
    pub(super) ttls: &'static [Duration],
    /// The maximum network delay, in each direction.
    pub(super) delay: Duration,
    /// The percentage of requests that are lost, or whose response is.
    pub(super) lost: u64,
    pub(super) refused: u64,
    /// The percentage of requests that arrive twice.
    pub(super) repeated: u64,
    /// The percentage of requests that fail for their caller, but still arrive later.
    pub(super) late: u64,
    /// The maximum extra delay of a late or duplicated request.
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
    /// The percentage of lock calls whose future is dropped midway.
    pub(super) cancelled: u64,
    pub(super) panics: u64,
    pub(super) lock_delay: Duration,
    pub(super) atomic_many: bool,
    pub(super) keep: bool,
    pub(super) hints: bool,
    /// Whether the store queues waiters. This needs `wakeups`.
    pub(super) queue: bool,
    /// Whether a store without a queue has a waitlist.
    pub(super) waitlist: bool,
    /// Every call is for one key, waits, and has a critical section that takes no time.
    pub(super) brief: bool,
    pub(super) sharing: Sharing,
    pub(super) flaw: Option<Flaw>,
}

impl Weather {
    pub(super) fn of(rng: &mut Chance) -> Self {
        let has_faults = rng.percent(60);
        let is_lossy = has_faults && rng.percent(70);
        let share = |rng: &mut Chance, max: usize| {
            if is_lossy { u64::try_from(rng.below(max)).unwrap_or_default() } else { 0 }
        };
        let ttls = rng.pick(TTLS);
        let delays = [ms(0), ms(1), ms(5), ms(30), ms(400)];
        let mut scenario = Self {
            machines: 1 + rng.below(3),
            tasks: 1 + rng.below(4),
            keys: 1 + rng.below(3),
            rounds: 1 + rng.below(3),
            ttls,
            delay: rng.pick(if has_faults { &delays } else { &delays[..3] }),
            lost: share(rng, 25),
            refused: share(rng, 10),
            repeated: share(rng, 15),
            late: share(rng, 15),
            belated: ttls.iter().copied().max().unwrap_or_default() * 2,
            cuts: has_faults && rng.percent(40),
            pauses: has_faults && rng.percent(40),
            jumps: has_faults && rng.percent(25),
            crashes: has_faults && rng.percent(25),
            forced: rng.percent(20),
            shutdowns: rng.percent(15),
            back_steps: has_faults && rng.percent(25),
            drift: if rng.percent(50) { 10_000 } else { 0 },
            cancelled: rng.pick(&[0, 0, 15, 50]),
            panics: rng.pick(&[0, 0, 10]),
            lock_delay: rng.pick(&[ms(0), ms(0), ms(250)]),
            atomic_many: rng.percent(50),
            keep: rng.percent(70),
            hints: rng.percent(70),
            queue: rng.percent(70),
            waitlist: rng.percent(70),
            brief: false,
            sharing: Sharing::Nothing,
            flaw: None,
        };
        if scenario.is_calm() {
            scenario.delay = scenario.small_delay();
            if !scenario.atomic_many {
                scenario.delay = scenario.delay.min(ONE_BY_ONE_DELAY);
            }
        }
        scenario
    }

    /// A delay that leaves room for a few round trips within the shortest TTL, so that no lease is lost.
    pub(super) fn small_delay(&self) -> Duration {
        let shortest = self.ttls.iter().copied().min().unwrap_or_default();
        self.delay.min(shortest / 40)
    }

    /// Whether the run has no network, machine or clock faults. Then no lease may be lost, and no free key may stay
    /// unused.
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
