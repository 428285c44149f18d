//! The workloads that every library has to do.

use std::time::Duration;

use lockattr_peers::job::READERS;
use rustix::process::Signal;

use crate::measure::Measure;
use crate::network::{FAR, NEAR};

/// A group of identically configured worker processes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crew {
    pub(crate) processes: u64,
    /// The number of tasks in each process.
    pub(crate) tasks: u64,
    /// Whether each task has a separate key.
    pub(crate) own_keys: bool,
    /// Whether each section has a key that was never used before.
    pub(crate) new_keys: bool,
    /// Whether each section also locks a second key.
    pub(crate) two_keys: bool,
    /// How many sections each task does; 0 means as many as it can.
    pub(crate) times: u64,
    pub(crate) from: Duration,
    /// A process begins later by a random time of at most this.
    pub(crate) spread: Duration,
    /// How much later each task starts than the one before.
    pub(crate) stagger: Duration,
    /// If not 0, the tasks acquire this many locks in total, and hold them all for one section.
    pub(crate) locks: u64,
    pub(crate) section: Duration,
    /// The minimum and maximum pause after a section.
    pub(crate) away: [Duration; 2],
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) text: &'static str,
    /// The first measure is the one to compare libraries by.
    pub(crate) measures: &'static [Measure],
    pub(crate) crews: &'static [Crew],
    /// How many tasks may hold a key at once. Readers have [`READERS`].
    pub(crate) holders: u32,
    pub(crate) expiry: Duration,
    pub(crate) lasts: Duration,
    /// The initial part of a round, which is excluded from rates.
    pub(crate) warm_up: Duration,
    /// The wait limit of each call.
    pub(crate) wait: Option<Duration>,
    /// The round trip that a [proxy](crate::network) adds, or zero for a direct connection.
    pub(crate) delay: Duration,
    pub(crate) rounds: usize,
    /// Whether all libraries run at the same time. That needs a workload that leaves the machine mostly idle.
    pub(crate) together: bool,
    /// When to begin counting commands, in an extra round. `None` counts none.
    pub(crate) counted: Option<Duration>,
    /// The signals: when, to which process, and which.
    pub(crate) signals: &'static [(Duration, usize, Signal)],
}

impl Workload {
    /// Whether events have fixed times, so that the workload cannot be shorter or longer.
    pub(crate) fn is_scenario(&self) -> bool {
        self.crews.iter().any(|crew| crew.times > 0)
    }

    /// Whether no task waits for a lock.
    pub(crate) fn is_alone(&self) -> bool {
        matches!(self.crews, [Crew { processes: 1, own_keys: true, .. }])
    }

    /// Whether each section takes a random time. Readers never wait for each other, so with equal sections they would
    /// stay in step, and share more requests than a service's readers do.
    pub(crate) fn has_random_sections(&self) -> bool {
        self.holders == READERS
    }

    /// Whether a holder continues after its lock has expired, so that two may be inside at once.
    pub(crate) fn outlives(&self) -> bool {
        self.crews.iter().any(|crew| crew.section > self.expiry)
            || self.signals.iter().any(|(_, _, signal)| *signal == Signal::CONT)
    }

    pub(crate) fn contenders(&self) -> u64 {
        self.crews.iter().map(|crew| crew.processes * crew.tasks).sum()
    }
}

pub(crate) const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

pub(crate) const CREW: Crew = Crew {
    processes: 1,
    tasks: 1,
    own_keys: false,
    new_keys: false,
    two_keys: false,
    times: 0,
    from: Duration::ZERO,
    spread: Duration::ZERO,
    stagger: Duration::ZERO,
    locks: 0,
    section: Duration::ZERO,
    away: [Duration::ZERO; 2],
};

/// One key that many tasks want.
pub(crate) const CONTENDED: Workload = Workload {
    name: "",
    title: "",
    text: "",
    measures: &[
        Measure::Rate,
        Measure::Gap,
        Measure::LongGap,
        Measure::Commands,
        Measure::Fairness,
        Measure::LongestWait,
    ],
    crews: &[],
    holders: 1,
    expiry: ms(10_000),
    lasts: ms(1000),
    warm_up: Duration::ZERO,
    wait: None,
    delay: Duration::ZERO,
    rounds: 3,
    together: false,
    counted: Some(ms(0)),
    signals: &[],
};

/// No task waits for a lock.
const ALONE: Workload = Workload { lasts: ms(400), warm_up: ms(50), rounds: 5, counted: None, ..CONTENDED };

/// Events at fixed times.
const SCENARIO: Workload = Workload { counted: None, ..CONTENDED };

/// A workload with work under the lock, and network latency between the application and the server.
const REALISTIC: Workload = Workload {
    measures: &[Measure::Rate, Measure::Fairness, Measure::LongestWait],
    lasts: ms(1500),
    delay: FAR,
    counted: None,
    ..CONTENDED
};

pub(crate) const ALL: [Workload; 19] = [
    Workload {
        name: "keys-2ms",
        title: "64 tasks with a key each, 5 ms of work, 2 ms round trip",
        text: "One process. Work is a sleep, as when the holder awaits a query.",
        measures: &[Measure::Rate],
        crews: &[Crew { tasks: 64, own_keys: true, section: ms(5), ..CREW }],
        lasts: ms(1000),
        warm_up: ms(200),
        ..REALISTIC
    },
    Workload {
        name: "processes-2ms",
        title: "One key, 8 processes, 5 ms of work, 2 ms round trip",
        text: "Each process has one task, which acquires the lock again as soon as it has released it.",
        crews: &[Crew { processes: 8, section: ms(5), ..CREW }],
        ..REALISTIC
    },
    Workload {
        name: "both-2ms",
        title: "One key, 8 × 4 tasks, 5 ms of work, 2 ms round trip",
        text: "The same, with four tasks in each process.",
        crews: &[Crew { processes: 8, tasks: 4, section: ms(5), ..CREW }],
        ..REALISTIC
    },
    Workload {
        name: "cycle",
        title: "Lock and unlock without contention",
        text: "One task. `redis-rs` uses no lock library, but `SET NX PX` and a script that deletes the key if the caller \
            still owns it.",
        measures: &[Measure::Cycle],
        crews: &[Crew { own_keys: true, ..CREW }],
        ..ALONE
    },
    Workload {
        name: "few-keys",
        title: "8 tasks with a key each",
        text: "One process.",
        measures: &[Measure::Rate],
        crews: &[Crew { tasks: 8, own_keys: true, ..CREW }],
        ..ALONE
    },
    Workload {
        name: "keys",
        title: "64 tasks with a key each",
        text: "One process.",
        measures: &[Measure::Rate],
        crews: &[Crew { tasks: 64, own_keys: true, ..CREW }],
        ..ALONE
    },
    Workload {
        name: "new-keys",
        title: "64 tasks, a new key for every call",
        text: "The same, with keys that the server has never seen, as for `order:{id}`.",
        measures: &[Measure::Rate],
        crews: &[Crew { tasks: 64, own_keys: true, new_keys: true, ..CREW }],
        ..ALONE
    },
    Workload {
        name: "cycle-0.2ms",
        title: "Lock and unlock without contention, 0.2 ms round trip",
        text: "One task.",
        measures: &[Measure::Cycle],
        crews: &[Crew { own_keys: true, ..CREW }],
        delay: NEAR,
        ..ALONE
    },
    Workload {
        name: "few-keys-0.2ms",
        title: "8 tasks with a key each, 0.2 ms round trip",
        text: "One process.",
        measures: &[Measure::Rate],
        crews: &[Crew { tasks: 8, own_keys: true, ..CREW }],
        delay: NEAR,
        ..ALONE
    },
    Workload {
        name: "keys-0.2ms",
        title: "64 tasks with a key each, 0.2 ms round trip",
        text: "One process.",
        measures: &[Measure::Rate],
        crews: &[Crew { tasks: 64, own_keys: true, ..CREW }],
        delay: NEAR,
        ..ALONE
    },
    Workload {
        name: "processes",
        title: "One key, 8 processes",
        text: "Each process has one task. It acquires the lock again as soon as it has released it, and does \
            nothing inside.",
        crews: &[Crew { processes: 8, ..CREW }],
        ..CONTENDED
    },
    Workload {
        name: "tasks",
        title: "One key, 64 tasks of one process",
        text: "The same, within one process.",
        crews: &[Crew { tasks: 64, ..CREW }],
        ..CONTENDED
    },
    Workload {
        name: "both",
        title: "One key, 8 processes of 8 tasks each",
        text: "The same, with several processes and several tasks.",
        crews: &[Crew { processes: 8, tasks: 8, ..CREW }],
        ..CONTENDED
    },
    Workload {
        name: "hand-over",
        title: "One key, 8 processes, 5 ms of work, then a break",
        text: "Each process sleeps for 2.5 to 7.5 ms after a release, so that the next holder is one that waited.",
        measures: &[Measure::Gap, Measure::LongGap, Measure::Fairness, Measure::LongestWait],
        crews: &[Crew {
            processes: 8,
            section: ms(5),
            away: [Duration::from_micros(2500), Duration::from_micros(7500)],
            ..CREW
        }],
        lasts: ms(1500),
        counted: None,
        ..CONTENDED
    },
    Workload {
        name: "idle",
        title: "64 tasks wait for a key that another process holds",
        text: "Waiting tasks put this load on the server.",
        measures: &[Measure::CommandRate],
        crews: &[Crew { times: 1, section: ms(6000), ..CREW }, Crew { tasks: 64, from: ms(100), ..CREW }],
        lasts: ms(3500),
        rounds: 0,
        counted: Some(ms(1000)),
        ..CONTENDED
    },
    Workload {
        name: "dead-holder",
        title: "The holder is killed",
        text: "The time between the lock's expiry, after one second, and the next holder.",
        measures: &[Measure::AfterExpiry],
        crews: &[
            Crew { times: 1, section: ms(900), ..CREW },
            Crew { times: 1, from: ms(100), spread: ms(100), ..CREW },
        ],
        expiry: ms(1000),
        lasts: ms(2000),
        signals: &[(ms(200), 0, Signal::KILL)],
        ..SCENARIO
    },
    Workload {
        name: "dead-waiter",
        title: "The first waiter is killed",
        text: "The time from the release until the second waiter has the lock.",
        measures: &[Measure::Gap],
        crews: &[
            Crew { times: 1, section: ms(500), ..CREW },
            Crew { times: 1, from: ms(100), ..CREW },
            Crew { times: 1, from: ms(200), spread: ms(100), ..CREW },
        ],
        lasts: ms(1500),
        signals: &[(ms(300), 1, Signal::KILL)],
        ..SCENARIO
    },
    Workload {
        name: "long-section",
        title: "2.5 s of work under a lock that expires after 1 s",
        text: "Three processes use each library's plain lock and unlock.",
        measures: &[Measure::Inside, Measure::Lost, Measure::Untold],
        crews: &[Crew { processes: 3, times: 1, section: ms(2500), ..CREW }],
        expiry: ms(1000),
        lasts: ms(9000),
        rounds: 1,
        together: true,
        ..SCENARIO
    },
    Workload {
        name: "stopped-holder",
        title: "The holder is stalled for longer than its lease",
        text: "Another caller has the lock by then. No library can prevent that, but it can report the loss.",
        measures: &[Measure::Lost, Measure::Untold],
        crews: &[
            Crew { times: 1, section: ms(300), ..CREW },
            Crew { times: 1, from: ms(200), section: ms(1500), ..CREW },
        ],
        expiry: ms(1000),
        lasts: ms(4000),
        rounds: 1,
        together: true,
        signals: &[(ms(100), 0, Signal::STOP), (ms(2000), 0, Signal::CONT)],
        ..SCENARIO
    },
];
