//! The workloads of the database comparison.

use clap::ValueEnum;
use lockattr_peers::job::READERS;

use super::store::Store::{
    self, Cluster, Etcd, Mariadb, Mongodb, Nats, Postgres, Redis, Replicas, Sqlite, WideMariadb, Zookeeper,
};
use crate::measure::Measure;
use crate::workload::{CONTENDED, CREW, Crew, Workload, ms};

/// How workers reach the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Link {
    Local,
    #[value(name = "2ms")]
    Delayed,
    #[value(name = "10ms")]
    Distant,
}

impl Link {
    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Delayed => "2 ms",
            Self::Distant => "10 ms",
        }
    }
}

/// A workload, and where it runs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Case {
    pub(super) workload: Workload,
    pub(super) stores: &'static [Store],
    /// The chart shows the first.
    pub(super) links: &'static [Link],
}

impl Case {
    /// Such a workload takes minutes.
    pub(super) fn holds_many(&self) -> bool {
        self.workload.crews[0].locks > 0
    }
}

const BASE: Workload = Workload {
    measures: &[Measure::Rate],
    expiry: ms(60_000),
    wait: Some(ms(5000)),
    rounds: 1,
    counted: None,
    ..CONTENDED
};

const HELD: Workload = Workload {
    text: "256 tasks acquire the locks for at most 60 s, then hold them for 65 s.",
    measures: &[Measure::Kept, Measure::Expired, Measure::Memory],
    lasts: ms(125_000),
    ..BASE
};
const HOLDERS: Crew =
    Crew { tasks: 256, own_keys: true, times: 1, locks: 10_000, section: ms(65_000), ..CREW };
const PAIRED: Crew = Crew { tasks: 31, own_keys: true, times: 1, stagger: ms(19), ..CREW };
const SERVICE: Crew = Crew { processes: 4, tasks: 16, section: ms(50), ..CREW };

const SHARING: &[Store] = &[Redis, Postgres, Mariadb, Mongodb, Etcd, Zookeeper];
const WAITING: &[Store] = &[Postgres, Mariadb, Mongodb, Sqlite, Nats];
const THROUGHPUT: &[Store] = &[Postgres, Mariadb, Mongodb];

const BACKLOG: Case = Case {
    workload: Workload {
        name: "backlog-50ms",
        title: "One key, 32 processes, 50 ms of work",
        text: "A perfectly fair lock serves every call within 1.6 s. Writes include the start, when all processes compete.",
        measures: &[Measure::Rate, Measure::Busy, Measure::LongestWait, Measure::Writes],
        crews: &[Crew { processes: 32, section: ms(50), ..CREW }],
        lasts: ms(20_000),
        ..BASE
    },
    stores: &[Etcd, Zookeeper, Replicas, Cluster],
    links: &[Link::Delayed],
};

const SHARED: Case = Case {
    workload: Workload {
        name: "readers",
        title: "One key, 32 readers, 0 to 100 ms of work",
        text: "Each reader is a process.",
        measures: &[Measure::Rate, Measure::Busy, Measure::LongestWait],
        crews: &[Crew { processes: 32, section: ms(50), ..CREW }],
        holders: READERS,
        lasts: ms(5500),
        warm_up: ms(500),
        ..BASE
    },
    stores: &[Redis, Postgres, Mariadb, Mongodb, Etcd],
    links: &[Link::Delayed],
};

pub(super) const ALL: [Case; 22] = [
    Case {
        workload: Workload {
            name: "crowd",
            title: "One key, 8 × 4 callers, 50 ms of work",
            text: "Eight processes of four tasks. A perfectly fair lock serves every call within 1.6 s.",
            measures: &[Measure::LongestWait, Measure::Busy, Measure::Rate],
            crews: &[Crew { processes: 8, tasks: 4, section: ms(50), ..CREW }],
            lasts: ms(6500),
            rounds: 3,
            together: true,
            ..BASE
        },
        stores: WAITING,
        links: &[Link::Local, Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "order",
            title: "One key, 8 processes, 5 ms of work",
            text: "In strict arrival order, the lock is granted at most seven times while a caller waits.",
            measures: &[Measure::Overtaken, Measure::Rate, Measure::LongestWait],
            crews: &[Crew { processes: 8, section: ms(5), ..CREW }],
            lasts: ms(1500),
            rounds: 3,
            ..BASE
        },
        stores: WAITING,
        links: &[Link::Local, Link::Delayed],
    },
    BACKLOG,
    Case {
        workload: Workload {
            name: "backlog-5ms",
            title: "One key, 32 processes, 5 ms of work",
            text: "The time between two holders dominates.",
            crews: &[Crew { processes: 32, section: ms(5), ..CREW }],
            lasts: ms(7000),
            ..BACKLOG.workload
        },
        ..BACKLOG
    },
    Case {
        workload: Workload {
            name: "backlog-80",
            title: "One key, 80 processes, 5 ms of work",
            text: "All processes share the machine with the server.",
            measures: &[Measure::Rate, Measure::Busy, Measure::LongestWait],
            crews: &[Crew { processes: 80, section: ms(5), ..CREW }],
            lasts: ms(7000),
            ..BASE
        },
        stores: THROUGHPUT,
        ..BACKLOG
    },
    SHARED,
    Case {
        workload: Workload {
            name: "permits",
            title: "8 permits, 32 processes, 50 ms of work",
            text: "PostgreSQL's native semaphore is eight locks, with a fixed one for each process.",
            holders: 8,
            ..SHARED.workload
        },
        ..SHARED
    },
    Case {
        workload: Workload {
            name: "readers-4x16",
            title: "One key, 4 × 16 readers, 0 to 100 ms of work",
            text: "Four processes of sixteen tasks.",
            crews: &[SERVICE],
            ..SHARED.workload
        },
        stores: SHARING,
        ..SHARED
    },
    Case {
        workload: Workload {
            name: "readers-8x4",
            title: "One key, 8 × 4 readers, 0 to 100 ms of work",
            text: "Eight processes of four tasks.",
            crews: &[Crew { processes: 8, tasks: 4, ..SERVICE }],
            ..SHARED.workload
        },
        ..SHARED
    },
    Case {
        workload: Workload {
            name: "permits-4x16",
            title: "20 permits, 4 × 16 callers, 50 ms of work",
            text: "Four processes of sixteen tasks.",
            crews: &[SERVICE],
            holders: 20,
            ..SHARED.workload
        },
        stores: SHARING,
        ..SHARED
    },
    Case {
        workload: Workload {
            name: "readers-10ms",
            title: "32 readers in one process, 0 to 100 ms of work",
            text: "Advisory locks use 32 connections, and lockattr four.",
            crews: &[Crew { tasks: 32, section: ms(50), ..CREW }],
            ..SHARED.workload
        },
        stores: &[Redis, Postgres],
        links: &[Link::Distant],
    },
    Case {
        workload: Workload {
            name: "tenants",
            title: "A semaphore per tenant, 50 ms of work",
            text: "One process has 64 tasks, each with a key of five permits. Advisory locks use 64 connections.",
            measures: &[Measure::Rate, Measure::LongestWait],
            crews: &[Crew { tasks: 64, own_keys: true, section: ms(50), ..CREW }],
            holders: 5,
            warm_up: ms(1500),
            ..SHARED.workload
        },
        stores: &[Postgres, Mariadb, WideMariadb],
        links: &[Link::Delayed, Link::Distant],
    },
    Case {
        workload: Workload {
            name: "two-keys",
            title: "Two keys per call, 50 ms of work",
            text: "One process has 64 tasks, each with its own pair of keys. Advisory locks use 64 connections.",
            measures: &[Measure::Rate, Measure::LongestWait],
            crews: &[Crew { tasks: 64, own_keys: true, two_keys: true, section: ms(50), ..CREW }],
            holders: 1,
            warm_up: ms(1500),
            ..SHARED.workload
        },
        stores: &[Postgres],
        links: &[Link::Delayed, Link::Distant],
    },
    Case {
        workload: Workload {
            name: "orders",
            title: "64 tasks with a key each, 50 ms of work",
            text: "One process. The plain lock has no expiry, and needs three requests to create a key that it has deleted.",
            measures: &[Measure::Rate, Measure::LongestWait],
            crews: &[Crew { tasks: 64, own_keys: true, section: ms(50), ..CREW }],
            holders: 1,
            warm_up: ms(1500),
            ..SHARED.workload
        },
        stores: &[Nats],
        links: &[Link::Delayed, Link::Distant],
    },
    Case {
        workload: Workload {
            name: "handoff",
            title: "Handoff after a 3 s hold",
            text: "Each of 31 keys has a holder in one process and a waiter in another.",
            measures: &[Measure::Gap],
            crews: &[Crew { section: ms(3000), ..PAIRED }, Crew { from: ms(300), ..PAIRED }],
            lasts: ms(6000),
            rounds: 3,
            together: true,
            ..BASE
        },
        stores: WAITING,
        links: &[Link::Local, Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "tasks-1",
            title: "One task on a free key",
            text: "The task acquires and releases the lock, with no work in between.",
            crews: &[Crew { own_keys: true, ..CREW }],
            lasts: ms(1050),
            warm_up: ms(50),
            rounds: 3,
            ..BASE
        },
        stores: THROUGHPUT,
        links: &[Link::Local, Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "tasks-8",
            title: "8 tasks with a key each",
            text: "One process, no work under the lock.",
            crews: &[Crew { tasks: 8, own_keys: true, ..CREW }],
            lasts: ms(1700),
            warm_up: ms(700),
            rounds: 3,
            ..BASE
        },
        stores: &[Postgres],
        links: &[Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "tasks-64",
            title: "64 tasks with a key each",
            text: "One process, no work under the lock. Native locks use 64 connections.",
            crews: &[Crew { tasks: 64, own_keys: true, ..CREW }],
            lasts: ms(1700),
            warm_up: ms(700),
            rounds: 3,
            ..BASE
        },
        stores: THROUGHPUT,
        links: &[Link::Delayed, Link::Local],
    },
    Case {
        workload: Workload {
            name: "tasks-640",
            title: "640 tasks with a key each",
            text: "One process with four connections, and no work under the lock. Native locks would need more connections than the servers allow.",
            crews: &[Crew { tasks: 640, own_keys: true, ..CREW }],
            lasts: ms(3000),
            warm_up: ms(1500),
            rounds: 3,
            ..BASE
        },
        stores: THROUGHPUT,
        links: &[Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "held-10s",
            title: "10,000 locks held with `expires = 10`",
            text: "256 tasks acquire the locks for at most 20 s, then hold them for 20 s.",
            crews: &[Crew { section: ms(20_000), ..HOLDERS }],
            expiry: ms(10_000),
            lasts: ms(40_000),
            ..HELD
        },
        stores: &[Postgres, Mariadb],
        links: &[Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "held-60s",
            title: "10,000 locks held with `expires = 60`",
            crews: &[HOLDERS],
            ..HELD
        },
        stores: &[Mongodb],
        links: &[Link::Delayed],
    },
    Case {
        workload: Workload {
            name: "held-100k",
            title: "100,000 locks held with `expires = 60`",
            crews: &[Crew { locks: 100_000, ..HOLDERS }],
            ..HELD
        },
        stores: &[Postgres],
        links: &[Link::Delayed],
    },
];
