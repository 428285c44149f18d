//! The test matrix. A row is one store under one fault, with the rules that it may and must violate.

use std::fmt;
use std::time::Duration;

use crate::broken::Fault;
use crate::nemesis::Nemesis;

/// A property that the checker verifies, named after its violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Rule {
    /// No two clients consider a key theirs at the same time.
    Overlap,
    /// Tokens of a key are unique and grow in the order of its grants.
    TokenOrder,
    /// The register that checks tokens loses no update.
    StaleApplied,
    /// The register that does not check tokens loses no update either.
    LostUpdate,
    /// Nobody gets a dead holder's key before its lease is over.
    EarlyTakeover,
    /// A waiter gets a dead holder's key soon after its lease expires.
    LateTakeover,
    /// No lease stays in the store after its holder has gone.
    Orphan,
    /// Nobody loses a lock without a reason.
    FalseLoss,
    /// No store failure is reported when the store does not fail.
    Failure,
    /// Every call ends in a documented way, and clients see nothing that must not happen.
    Undeclared,
}

impl Rule {
    /// Whether the rule also depends on how busy the machine is. Rules about safety never do.
    pub(crate) fn is_of_time(self) -> bool {
        matches!(self, Self::LateTakeover | Self::Orphan | Self::FalseLoss | Self::Failure)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Memory,
    Sqlite,
    Redis,
    /// A Redis primary with a replica that must acknowledge each lock, and Sentinels that watch both.
    Sentinel,
    /// A Redis Cluster in which each primary has a replica that must acknowledge each lock.
    Cluster,
    Postgres,
    Mysql,
    Mongodb,
    Etcd,
    ZooKeeper,
    Kubernetes,
    /// A quorum of five Redis servers, one of which gets the faults.
    Quorum,
    Broken(Fault),
}

/// One store under one fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) kind: Kind,
    pub(crate) nemesis: Nemesis,
    /// Whether some clients take read locks or permits, while others want the key exclusively.
    pub(crate) shares: bool,
    /// Whether each client has so many tasks that its requests are batched.
    pub(crate) batches: bool,
    /// The length of a short run.
    pub(crate) seconds: u64,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.store(), self.disturbance())
    }
}

impl Row {
    /// The name of the fault in the tables.
    pub(crate) fn disturbance(self) -> String {
        let batched = if self.batches { ", batched" } else { "" };
        format!("{}{}{batched}", self.nemesis.name(), if self.shares { ", shared" } else { "" })
    }

    pub(crate) fn store(self) -> String {
        match self.kind {
            Kind::Memory => "memory".to_owned(),
            Kind::Sqlite => "sqlite".to_owned(),
            Kind::Redis => "redis".to_owned(),
            Kind::Sentinel => "sentinel".to_owned(),
            Kind::Cluster => "cluster".to_owned(),
            Kind::Postgres => "postgres".to_owned(),
            Kind::Mysql => "mysql".to_owned(),
            Kind::Mongodb => "mongodb".to_owned(),
            Kind::Etcd => "etcd".to_owned(),
            Kind::ZooKeeper => "zookeeper".to_owned(),
            Kind::Kubernetes => "kubernetes".to_owned(),
            Kind::Quorum => "quorum".to_owned(),
            Kind::Broken(fault) => {
                let name = Fault::ALL.iter().find(|(known, _)| *known == fault).map_or("", |(_, name)| name);
                format!("broken:{name}")
            }
        }
    }

    /// Whether its store is broken on purpose.
    pub(crate) fn is_broken(self) -> bool {
        matches!(self.kind, Kind::Broken(_))
    }

    /// The duration of every lease. A shorter one would be lost when a loaded machine stalls briefly. It is longer in
    /// the rows that test releasing, so that an unreleased lease can be distinguished from an expired one.
    pub(crate) fn ttl(self) -> Duration {
        let tests_release =
            matches!(self.nemesis, Nemesis::Cancel | Nemesis::NoRuntime | Nemesis::Panic | Nemesis::Fork);
        // These stores have a minimum of two seconds.
        let shortest =
            if matches!(self.kind, Kind::Etcd | Kind::ZooKeeper | Kind::Kubernetes) { 2 } else { 1 };
        Duration::from_secs(if tests_release { 4 } else { shortest })
    }

    /// The lock delay of every locker.
    pub(crate) fn lock_delay(self) -> Duration {
        if self.nemesis == Nemesis::ClockForwardDelay { self.ttl() } else { Duration::ZERO }
    }

    /// The rules that this fault inherently violates. The run reports them, and does not fail.
    pub(crate) fn may(self) -> &'static [Rule] {
        use Rule::{
            EarlyTakeover, Failure, FalseLoss, LateTakeover, LostUpdate, Orphan, Overlap, StaleApplied,
            TokenOrder,
        };
        match (self.kind, self.nemesis) {
            (Kind::Broken(_), _) => &[
                Overlap, TokenOrder, StaleApplied, LostUpdate, EarlyTakeover, LateTakeover, Orphan,
                FalseLoss, Failure,
            ],
            // A client that is paused in a SQLite transaction locks the others out of the database.
            (_, Nemesis::Pause) => &[LostUpdate, FalseLoss, Failure],
            // A grant may arrive while its caller's thread is blocked, and expire before the caller is polled.
            (_, Nemesis::Busy) => &[Failure],
            (_, Nemesis::Force) => &[Overlap, LostUpdate, FalseLoss],
            (_, nemesis) if nemesis.takes_away() => &[Overlap, LostUpdate, FalseLoss, Failure],
            (_, Nemesis::ClockBack) => &[],
            (_, Nemesis::ClockForwardDelay) => &[FalseLoss],
            (_, nemesis) if nemesis.is_of_servers() => &[FalseLoss, Failure],
            _ => &[],
        }
    }

    /// The rules that this run must violate, which proves that the checker detects them.
    pub(crate) fn must(self) -> &'static [Rule] {
        match (self.kind, self.nemesis) {
            (Kind::Broken(fault), _) => match fault {
                Fault::GrantsTwice => {
                    &[Rule::Overlap, Rule::TokenOrder, Rule::StaleApplied, Rule::LostUpdate]
                }
                Fault::TokensGoBack => &[Rule::TokenOrder],
                Fault::ForgetsReleases => &[Rule::Orphan],
                Fault::ForgetsRenewals | Fault::LetsAnybodyIn | Fault::CountsWrong => &[Rule::Overlap],
                Fault::EndsEarly => &[Rule::EarlyTakeover],
                Fault::EndsLate => &[Rule::LateTakeover],
                Fault::SaysLost => &[Rule::FalseLoss],
                Fault::Refuses => &[Rule::Failure],
                Fault::Panics => &[Rule::Undeclared],
            },
            (_, Nemesis::Pause) => &[Rule::LostUpdate],
            // The keys only go to others if the faulty server's vote counted.
            (Kind::Quorum, Nemesis::ClockForward) => &[],
            (_, nemesis) if nemesis.takes_away() => &[Rule::Overlap],
            _ => &[],
        }
    }
}

/// The faults that every store with a server must withstand, each with its seconds.
const OF_SERVERS: [(Nemesis, u64); 20] = [
    (Nemesis::Calm, 3),
    (Nemesis::Kill, 6),
    (Nemesis::Pause, 8),
    (Nemesis::Cancel, 3),
    (Nemesis::Panic, 2),
    (Nemesis::NoRuntime, 2),
    (Nemesis::Fork, 2),
    (Nemesis::Busy, 5),
    (Nemesis::Force, 6),
    (Nemesis::ServerPause, 4),
    (Nemesis::ServerRestart, 5),
    (Nemesis::ClockBack, 4),
    (Nemesis::ClockForward, 5),
    (Nemesis::ClockForwardDelay, 4),
    (Nemesis::ReplyLost, 4),
    (Nemesis::Delay, 4),
    (Nemesis::BlackHole, 4),
    (Nemesis::Reset, 4),
    (Nemesis::HalfOpen, 4),
    (Nemesis::Late, 4),
];

/// The faults that a quorum must withstand. Most of them affect one of its servers.
const OF_QUORUMS: [(Nemesis, u64); 13] = [
    (Nemesis::Calm, 3),
    (Nemesis::Kill, 6),
    (Nemesis::Pause, 8),
    (Nemesis::Cancel, 3),
    (Nemesis::Force, 6),
    (Nemesis::ServerPause, 4),
    (Nemesis::ServerRestart, 5),
    (Nemesis::ClockForward, 5),
    (Nemesis::ReplyLost, 4),
    (Nemesis::Delay, 4),
    (Nemesis::BlackHole, 4),
    (Nemesis::Reset, 4),
    (Nemesis::Late, 4),
];

/// Runs in which clients share keys. Several holders have their leases in one record, which has to survive crashes and
/// lost responses.
const OF_SHARED_KEYS: [(Kind, Nemesis, u64); 7] = [
    (Kind::Memory, Nemesis::Cancel, 3),
    (Kind::Sqlite, Nemesis::Kill, 8),
    (Kind::Redis, Nemesis::ReplyLost, 6),
    (Kind::Postgres, Nemesis::Kill, 8),
    (Kind::Mysql, Nemesis::ReplyLost, 6),
    (Kind::Mongodb, Nemesis::Kill, 8),
    (Kind::Kubernetes, Nemesis::ReplyLost, 8),
];

/// Faults that hit one request of a batch, or all of them at once.
const OF_BATCHES: [Nemesis; 4] = [Nemesis::Cancel, Nemesis::ReplyLost, Nemesis::Late, Nemesis::ServerRestart];

/// The rows of the default run, by their names.
const SAMPLE: [&str; 24] = [
    "memory panic", "memory no-runtime", "memory busy", "sqlite fork", "sqlite file-delete",
    "sqlite kill, shared", "redis cancel", "redis pause", "redis server-forgets", "redis server-evicts",
    "redis calm", "postgres reply-lost, batched", "postgres clock-forward", "postgres force", "mysql late",
    "mysql clock-back", "mongodb half-open", "mongodb clock-forward-delay", "etcd kill", "etcd delay",
    "zookeeper reset", "sentinel server-pause", "cluster server-restart", "quorum black-hole",
];

/// Each store and each kind of fault at least once, and the broken stores that test the checker.
pub(crate) fn sample() -> Result<Vec<Row>, String> {
    let (sample, rest): (Vec<Row>, Vec<Row>) =
        all().into_iter().partition(|row| row.is_broken() || SAMPLE.contains(&row.to_string().as_str()));
    let is_covered = |row: &Row| {
        sample.iter().any(|other| other.kind == row.kind)
            && sample.iter().any(|other| other.nemesis == row.nemesis && !other.is_broken())
    };
    // An API server needs so much CPU to start that it would disturb the other short rows.
    match rest.iter().find(|row| row.kind != Kind::Kubernetes && !is_covered(row)) {
        Some(row) => Err(format!("`SAMPLE` lacks the store or the fault of `{row}`")),
        None => Ok(sample),
    }
}

/// All rows.
pub(crate) fn all() -> Vec<Row> {
    let row = |kind, nemesis, seconds| Row { kind, nemesis, shares: false, batches: false, seconds };
    let mut rows = Vec::new();
    for (nemesis, seconds) in [
        (Nemesis::Calm, 2),
        (Nemesis::Cancel, 2),
        (Nemesis::Panic, 2),
        (Nemesis::NoRuntime, 2),
        (Nemesis::Fork, 2),
        (Nemesis::Busy, 5),
    ] {
        rows.push(row(Kind::Memory, nemesis, seconds));
    }
    for (nemesis, seconds) in [
        (Nemesis::Calm, 4),
        (Nemesis::Kill, 10),
        (Nemesis::Pause, 10),
        (Nemesis::Cancel, 4),
        (Nemesis::Panic, 3),
        (Nemesis::NoRuntime, 3),
        (Nemesis::Fork, 3),
        (Nemesis::Busy, 6),
        (Nemesis::FileDelete, 5),
        (Nemesis::Force, 6),
    ] {
        rows.push(row(Kind::Sqlite, nemesis, seconds));
    }
    for kind in [Kind::Redis, Kind::Postgres, Kind::Mysql, Kind::Mongodb] {
        for (nemesis, seconds) in OF_SERVERS {
            rows.push(row(kind, nemesis, seconds));
        }
    }
    // These servers' clocks cannot be set.
    for kind in [Kind::Etcd, Kind::ZooKeeper, Kind::Kubernetes] {
        for (nemesis, seconds) in OF_SERVERS.into_iter().filter(|(nemesis, _)| !nemesis.is_of_the_clock()) {
            rows.push(row(kind, nemesis, seconds * 3 / 2));
        }
    }
    // One or two failovers each.
    for kind in [Kind::Sentinel, Kind::Cluster] {
        rows.extend([Nemesis::ServerPause, Nemesis::ServerRestart].map(|nemesis| row(kind, nemesis, 10)));
    }
    for nemesis in [Nemesis::ServerForgets, Nemesis::ServerEvicts] {
        rows.push(row(Kind::Redis, nemesis, 6));
    }
    for (nemesis, seconds) in OF_QUORUMS {
        rows.push(row(Kind::Quorum, nemesis, seconds));
    }
    rows.extend(
        OF_SHARED_KEYS.map(|(kind, nemesis, seconds)| Row { shares: true, ..row(kind, nemesis, seconds) }),
    );
    for kind in [Kind::Postgres, Kind::Mysql, Kind::Mongodb] {
        rows.extend(OF_BATCHES.map(|nemesis| Row { batches: true, ..row(kind, nemesis, 4) }));
    }
    for (fault, _) in Fault::ALL {
        let (nemesis, seconds) = match fault {
            Fault::EndsEarly | Fault::EndsLate => (Nemesis::Kill, 8),
            // The fault needs one client more at a time than there are permits.
            Fault::CountsWrong => (Nemesis::Calm, 5),
            _ => (Nemesis::Calm, 3),
        };
        let shares = matches!(fault, Fault::LetsAnybodyIn | Fault::CountsWrong);
        rows.push(Row { shares, ..row(Kind::Broken(fault), nemesis, seconds) });
    }
    rows
}
