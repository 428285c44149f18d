//! The parameters of a run: the size of the workload, the network's behaviour, and the other faults.
//!
//! Invariant: all of them are derived from the seed.

use std::time::Duration;

use crate::rng::Rng;

/// Acquiring keys one by one takes a round trip each, and an attempt times out after a second.
pub(super) const MAX_ONE_BY_ONE_DELAY: Duration = Duration::from_millis(100);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

const TTLS: &[&[Duration]] =
    &[&[ms(100), ms(250), ms(1_000)], &[ms(1_000), ms(3_000)], &[ms(2_000), ms(10_000)], &[ms(60_000)]];

/// A deliberate bug, mostly in the store, which the checks must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InjectedBug {
    /// The store loses all records now and then, as without persistence.
    LosesRecords,
    /// The store's clock jumps forward.
    ClockJumpsForward,
    /// The store grants a key although another owner has a live lease on it.
    GrantsHeldKey,
    /// A release frees the key, whoever holds it.
    ReleaseIgnoresOwner,
    /// A renewal succeeds for every owner.
    RenewIgnoresOwner,
    /// The store does not recognise the owner of a repeated request.
    AcquireIgnoresOwner,
    /// The token is a counter that keeps restarting.
    TokensRestart,
    /// The store reports a free key as held, and a live lease as lost.
    FalseResponses,
    /// The store ignores a minimum hold.
    IgnoresMinHold,
    /// A call whose key is to settle releases it at once.
    SkipsSettling,
    /// The clocks of machines run slow by a third.
    SlowClientClocks,
    /// The store grants a key although its `once_per` window is used.
    IgnoresWindows,
    /// The release of an unused lease does not reopen its window.
    KeepsUnusedWindows,
    /// A success gets no minimum hold if its lease has expired.
    IgnoresLateSuccess,
    /// The release of an expired lease has no effect, as if the locker had stopped sending it.
    LosesLateReleases,
    /// No locker hears that an on-demand waitlist has waiters.
    LosesAnnouncements,
    /// The store confirms a job's pause, but does not record it.
    IgnoresPauses,
    /// A pause forgets the last run.
    PauseReopensWindow,
    /// A pause removes the owner of an expired lease, without recording a failure.
    PauseClearsOwner,
}

/// The options of a scheduled job or webhook, which all of its callers share.
#[derive(Clone, Copy, Debug)]
pub(super) struct Job {
    pub(super) once_per: Option<Duration>,
    pub(super) min_hold: Option<Duration>,
    pub(super) rerun_failed: bool,
    pub(super) records_outcome: bool,
    /// The percentage of runs whose machine is partitioned for longer than their lease, just as they end.
    pub(super) outage_percent: u64,
}

/// How the non-exclusive calls share a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sharing {
    Exclusive,
    Readers,
    Permits(u32),
}

#[expect(clippy::struct_excessive_bools, reason = "the events are independent")]
#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) machines: usize,
    pub(super) tasks: usize,
    pub(super) keys: usize,
    pub(super) rounds: usize,
    /// The TTLs that calls choose from.
    pub(super) ttls: &'static [Duration],
    /// The maximum network delay, in each direction.
    pub(super) max_delay: Duration,
    /// The percentage of requests that are lost, or whose response is.
    pub(super) lost_percent: u64,
    pub(super) rejected_percent: u64,
    /// The percentage of requests that arrive twice.
    pub(super) duplicated_percent: u64,
    /// The percentage of requests that fail for their caller, but still arrive later.
    pub(super) late_percent: u64,
    /// The maximum extra delay of a late or duplicated request.
    pub(super) max_lateness: Duration,
    pub(super) partitions: bool,
    pub(super) pauses: bool,
    pub(super) clock_jumps: bool,
    pub(super) crashes: bool,
    pub(super) forced_releases: bool,
    pub(super) shutdowns: bool,
    pub(super) store_clock_steps_back: bool,
    /// Largest drift of a machine's clock, in parts per million.
    pub(super) max_drift_ppm: u64,
    /// The percentage of lock calls whose future is dropped midway.
    pub(super) cancelled_percent: u64,
    /// Whether half of the calls finish their body or let their lease expire if they are dropped.
    pub(super) has_on_cancel: bool,
    /// Whether the other calls let their key settle, instead of releasing it at once.
    pub(super) settles: bool,
    pub(super) panic_percent: u64,
    pub(super) lock_delay: Duration,
    pub(super) atomic_many: bool,
    pub(super) supports_min_hold: bool,
    pub(super) finishes_cancelled_requests: bool,
    pub(super) wakeups: bool,
    /// Whether every wakeup arrives. Otherwise some arrive as `Missed`, and under faults some are lost.
    pub(super) exact_wakeups: bool,
    /// Whether the store queues waiters. This needs `wakeups`.
    pub(super) queue: bool,
    /// Whether a store without a queue has a waitlist.
    pub(super) waitlist: bool,
    /// Whether that waitlist starts only once there is a backlog.
    pub(super) on_demand: bool,
    /// Every call is for one key, waits, and has a critical section that takes no time.
    pub(super) short_sections: bool,
    pub(super) sharing: Sharing,
    /// If set, every call runs this job.
    pub(super) job: Option<Job>,
    /// Whether an operator pauses and resumes that job, which needs `once_per`.
    pub(super) job_pauses: bool,
    pub(super) bug: Option<InjectedBug>,
}

impl Scenario {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let has_faults = rng.percent(60);
        let is_lossy = has_faults && rng.percent(70);
        let share = |rng: &mut Rng, max: usize| {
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
            max_delay: rng.pick(if has_faults { &delays } else { &delays[..3] }),
            lost_percent: share(rng, 25),
            rejected_percent: share(rng, 10),
            duplicated_percent: share(rng, 15),
            late_percent: share(rng, 15),
            max_lateness: ttls.iter().copied().max().unwrap_or_default() * 2,
            partitions: has_faults && rng.percent(40),
            pauses: has_faults && rng.percent(40),
            clock_jumps: has_faults && rng.percent(25),
            crashes: has_faults && rng.percent(25),
            forced_releases: rng.percent(20),
            shutdowns: rng.percent(15),
            store_clock_steps_back: has_faults && rng.percent(25),
            max_drift_ppm: if rng.percent(50) { 10_000 } else { 0 },
            cancelled_percent: rng.pick(&[0, 0, 15, 50]),
            panic_percent: rng.pick(&[0, 0, 10]),
            lock_delay: rng.pick(&[ms(0), ms(0), ms(250)]),
            atomic_many: rng.percent(50),
            supports_min_hold: rng.percent(70),
            finishes_cancelled_requests: rng.clone().split().percent(50),
            wakeups: rng.percent(70),
            exact_wakeups: false,
            queue: rng.percent(70),
            waitlist: rng.percent(70),
            on_demand: rng.clone().split().percent(50),
            short_sections: false,
            sharing: Sharing::Exclusive,
            has_on_cancel: false,
            settles: false,
            job: None,
            job_pauses: false,
            bug: None,
        };

        scenario.limit_delay_if_fault_free();
        scenario
    }

    /// A long delay is a fault too: it loses leases.
    pub(super) fn limit_delay_if_fault_free(&mut self) {
        if self.is_fault_free() {
            self.max_delay = self.small_delay();
            if !self.atomic_many {
                self.max_delay = self.max_delay.min(MAX_ONE_BY_ONE_DELAY);
            }
        }
    }

    /// A delay that leaves room for a few round trips within the shortest TTL, so that no lease is lost.
    pub(super) fn small_delay(&self) -> Duration {
        self.max_delay.min(self.shortest_ttl() / 40)
    }

    /// Whether the run has no network, machine or clock faults. Then no lease may be lost, and no free key may stay
    /// unused.
    pub(super) fn is_fault_free(&self) -> bool {
        self.lost_percent + self.rejected_percent + self.duplicated_percent + self.late_percent == 0
            && !(self.partitions
                || self.pauses
                || self.clock_jumps
                || self.crashes
                || self.store_clock_steps_back)
    }

    /// Whether requests may arrive long after their caller has gone.
    pub(super) fn has_late_requests(&self) -> bool {
        self.duplicated_percent + self.late_percent > 0
    }

    pub(super) fn shortest_ttl(&self) -> Duration {
        self.ttls.iter().copied().min().unwrap_or_default()
    }

    pub(super) fn longest_ttl(&self) -> Duration {
        self.ttls.iter().copied().max().unwrap_or_default()
    }
}
