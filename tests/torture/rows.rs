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
    /// Without a takeover directory, nobody gets a dead holder's key before its lease is over.
    EarlyTakeover,
    /// A waiter gets a dead holder's key soon after its lease expires, or with a takeover directory after its death.
    LateTakeover,
    /// A lease that was granted just before a crash is still held after it.
    ForgottenLease,
    /// No lease stays in the store after its holder has gone.
    Orphan,
    /// Nobody loses a lock without a reason.
    FalseLoss,
    /// No store failure is reported when the store does not fail.
    Failure,
    /// Every call ends in a documented way, and clients see nothing that must not happen.
    Undeclared,
    /// A job has at most one counted run per window.
    RepeatedRun,
    /// A window that no run has used is open again.
    WastedWindow,
    /// A success that could be recorded is never repeated.
    LostSuccess,
}

impl Rule {
    /// Whether the rule also depends on how busy the machine is. Rules about safety never do.
    pub(crate) fn is_timing_sensitive(self) -> bool {
        matches!(
            self,
            Self::LateTakeover | Self::Orphan | Self::FalseLoss | Self::Failure | Self::WastedWindow
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreKind {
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
    S3,
    DynamoDb,
    Nats,
    /// Three NATS servers, each with a replica of the bucket.
    NatsCluster,
    /// A quorum of five Redis servers, one of which gets the faults.
    Quorum,
    Broken(Fault),
}

/// One store under one fault.
#[expect(clippy::struct_excessive_bools, reason = "the workloads are independent")]
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row {
    pub(crate) kind: StoreKind,
    pub(crate) nemesis: Nemesis,
    /// Whether some clients take read locks or permits, while others want the key exclusively.
    pub(crate) is_shared: bool,
    /// Whether each client has so many tasks that its requests are batched, or its steps on shared keys combined.
    pub(crate) is_batched: bool,
    /// Whether they share so many keys that their steps are batched instead of combined.
    pub(crate) has_tenants: bool,
    /// Whether clients run jobs, with `once_per` or `min_hold`, instead of contending for a few locks.
    pub(crate) runs_jobs: bool,
    /// The length of a short run.
    pub(crate) seconds: u64,
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.store_name(), self.fault_name())
    }
}

impl Row {
    /// The name of the fault in the tables.
    pub(crate) fn fault_name(self) -> String {
        let batched = if self.is_batched { ", batched" } else { "" };
        let jobs = if self.runs_jobs { ", jobs" } else { "" };
        let tenants = if self.has_tenants { ", tenants" } else { "" };
        format!(
            "{}{}{batched}{tenants}{jobs}",
            self.nemesis.name(),
            if self.is_shared { ", shared" } else { "" }
        )
    }

    pub(crate) fn store_name(self) -> String {
        match self.kind {
            StoreKind::Memory => "memory".to_owned(),
            StoreKind::Sqlite => "sqlite".to_owned(),
            StoreKind::Redis => "redis".to_owned(),
            StoreKind::Sentinel => "sentinel".to_owned(),
            StoreKind::Cluster => "cluster".to_owned(),
            StoreKind::Postgres => "postgres".to_owned(),
            StoreKind::Mysql => "mysql".to_owned(),
            StoreKind::Mongodb => "mongodb".to_owned(),
            StoreKind::Etcd => "etcd".to_owned(),
            StoreKind::ZooKeeper => "zookeeper".to_owned(),
            StoreKind::Kubernetes => "kubernetes".to_owned(),
            StoreKind::S3 => "s3".to_owned(),
            StoreKind::DynamoDb => "dynamodb".to_owned(),
            StoreKind::Nats => "nats".to_owned(),
            StoreKind::NatsCluster => "nats-cluster".to_owned(),
            StoreKind::Quorum => "quorum".to_owned(),
            StoreKind::Broken(fault) => {
                let name = Fault::ALL.iter().find(|(known, _)| *known == fault).map_or("", |(_, name)| name);
                format!("broken:{name}")
            }
        }
    }

    /// Whether it needs both cores of a small machine, to fill batches or to serve etcd's waiters in time.
    pub(crate) fn runs_alone(self) -> bool {
        self.is_batched || (self.kind == StoreKind::Etcd && self.nemesis == Nemesis::Kill)
    }

    /// Whether its store is broken on purpose.
    pub(crate) fn is_broken(self) -> bool {
        matches!(self.kind, StoreKind::Broken(_))
    }

    /// The duration of every lease. A shorter one would be lost when a loaded machine stalls briefly. It is longer in
    /// the rows that test releasing, so that an unreleased lease can be distinguished from an expired one.
    pub(crate) fn ttl(self) -> Duration {
        if self.nemesis == Nemesis::KillTakeover {
            return Duration::from_secs(10);
        }
        // No regular renewal may reveal the loss within a grace period.
        if self.nemesis == Nemesis::DataLoss {
            return Duration::from_secs(60);
        }
        let tests_release =
            matches!(self.nemesis, Nemesis::Cancel | Nemesis::NoRuntime | Nemesis::Panic | Nemesis::Fork);
        // These stores have a minimum of two seconds.
        let shortest = if matches!(
            self.kind,
            StoreKind::Etcd
                | StoreKind::ZooKeeper
                | StoreKind::Kubernetes
                | StoreKind::S3
                | StoreKind::DynamoDb
        ) {
            2
        } else {
            1
        };
        // A forgotten lease shows only if it outlasts the restart.
        let tests_crash = self.nemesis == Nemesis::AsyncCommitCrash;
        Duration::from_secs(if tests_release || tests_crash { 4 } else { shortest })
    }

    /// The duration that holds and the pauses between kills are fractions of. It is one lease, unless leases are not
    /// meant to expire.
    pub(crate) fn time_scale(self) -> Duration {
        if self.nemesis == Nemesis::KillTakeover { Duration::from_secs(1) } else { self.ttl() }
    }

    /// Whether each fault restarts the timers of all leases, so that they expire only while the server stays up.
    pub(crate) fn resets_timers(self) -> bool {
        self.kind == StoreKind::ZooKeeper && self.nemesis == Nemesis::ServerRestart
    }

    /// How long the clients keep working after the last fault. Between two restarts, a server is never up for long
    /// enough to show an orphan.
    pub(crate) fn quiet_time(self) -> Duration {
        match self.nemesis {
            _ if self.resets_timers() => Duration::from_secs(5),
            // Longer than any grace period here, so that the lost keys get new holders.
            Nemesis::DataLoss => Duration::from_secs(13),
            _ => Duration::ZERO,
        }
    }

    /// The lock delay of every locker.
    pub(crate) fn lock_delay(self) -> Duration {
        if self.nemesis == Nemesis::ClockForwardDelay { self.ttl() } else { Duration::ZERO }
    }

    /// The rules that this fault inherently violates. The run reports them, and does not fail.
    pub(crate) fn allowed_violations(self) -> &'static [Rule] {
        use Rule::{
            EarlyTakeover, Failure, FalseLoss, LateTakeover, LostUpdate, Orphan, Overlap, StaleApplied,
            TokenOrder,
        };
        match (self.kind, self.nemesis) {
            (StoreKind::Broken(_), _) => &[
                Overlap, TokenOrder, StaleApplied, LostUpdate, EarlyTakeover, LateTakeover, Orphan,
                FalseLoss, Failure,
            ],
            // A client that is paused in a SQLite transaction locks the others out of the database.
            (_, Nemesis::Pause) => &[LostUpdate, FalseLoss, Failure],
            // A grant may arrive while its caller's thread is blocked, and expire before the caller is polled.
            (_, Nemesis::Busy) => &[Failure],
            (_, Nemesis::Force) => &[Overlap, LostUpdate, FalseLoss],
            (_, nemesis) if nemesis.revokes_leases() => &[Overlap, LostUpdate, FalseLoss, Failure],
            // A lost release leaves its lease behind.
            (_, Nemesis::DataLoss) => &[Orphan, FalseLoss, Failure],
            (_, Nemesis::ClockBack) => &[],
            (_, Nemesis::ClockForwardDelay) => &[FalseLoss],
            (_, nemesis) if nemesis.needs_server() => &[FalseLoss, Failure],
            _ => &[],
        }
    }

    /// The rules that this run must violate, which proves that the checker detects them.
    pub(crate) fn required_violations(self) -> &'static [Rule] {
        match (self.kind, self.nemesis) {
            (StoreKind::Broken(fault), _) => match fault {
                Fault::GrantsTwice => {
                    &[Rule::Overlap, Rule::TokenOrder, Rule::StaleApplied, Rule::LostUpdate]
                }
                Fault::TokensGoBack => &[Rule::TokenOrder],
                Fault::ForgetsReleases => &[Rule::Orphan],
                Fault::ForgetsRenewals
                | Fault::LetsAnybodyIn
                | Fault::CountsWrong
                | Fault::DropsFollowers => &[Rule::Overlap],
                Fault::EndsEarly => &[Rule::EarlyTakeover],
                Fault::EndsLate => &[Rule::LateTakeover],
                Fault::SaysLost => &[Rule::FalseLoss],
                Fault::Refuses => &[Rule::Failure],
                Fault::Panics => &[Rule::Undeclared],
                Fault::NeverReopens => &[Rule::WastedWindow],
                Fault::IgnoresWindows | Fault::IgnoresMinHold => &[Rule::RepeatedRun, Rule::LostSuccess],
            },
            (_, Nemesis::Pause) => &[Rule::LostUpdate],
            (_, Nemesis::ServerForgets) => &[Rule::Overlap, Rule::ForgottenLease],
            // The keys only go to others if the faulty server's vote counted.
            (StoreKind::Quorum, Nemesis::ClockForward) => &[],
            (_, nemesis) if nemesis.revokes_leases() => &[Rule::Overlap],
            _ => &[],
        }
    }
}

/// The faults that every store with a server must withstand, each with its seconds.
const SERVER_FAULTS: [(Nemesis, u64); 21] = [
    (Nemesis::Calm, 3),
    (Nemesis::Kill, 6),
    (Nemesis::KillTakeover, 6),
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
const QUORUM_FAULTS: [(Nemesis, u64); 14] = [
    (Nemesis::Calm, 3),
    (Nemesis::Kill, 6),
    (Nemesis::KillTakeover, 6),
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
const SHARED_KEY_ROWS: [(StoreKind, Nemesis, u64); 9] = [
    (StoreKind::Memory, Nemesis::Cancel, 3),
    (StoreKind::Sqlite, Nemesis::Kill, 8),
    (StoreKind::Sqlite, Nemesis::KillTakeover, 6),
    (StoreKind::Mysql, Nemesis::ReplyLost, 6),
    (StoreKind::Mongodb, Nemesis::Kill, 8),
    (StoreKind::Kubernetes, Nemesis::ReplyLost, 8),
    (StoreKind::S3, Nemesis::ReplyLost, 8),
    (StoreKind::DynamoDb, Nemesis::ReplyLost, 8),
    (StoreKind::Nats, Nemesis::ReplyLost, 8),
];

/// Faults that repeat, delay or lose an edit of a group, or leave members behind.
const EDIT_FAULTS: [Nemesis; 7] = [
    Nemesis::Kill,
    Nemesis::KillTakeover,
    Nemesis::Cancel,
    Nemesis::ReplyLost,
    Nemesis::Late,
    Nemesis::ServerRestart,
    Nemesis::ClockBack,
];

/// Faults that hit one request of a batch, or all of them at once.
const BATCH_FAULTS: [Nemesis; 4] =
    [Nemesis::Cancel, Nemesis::ReplyLost, Nemesis::Late, Nemesis::ServerRestart];

/// Runs in which each client combines its steps on shared keys.
fn combining_rows() -> impl Iterator<Item = (StoreKind, Nemesis, u64)> {
    use StoreKind::{Etcd, Kubernetes, Mongodb, Mysql, Postgres, Redis, Sentinel, ZooKeeper};
    let faults = |kind| BATCH_FAULTS.map(|nemesis| (kind, nemesis, 4));
    let rows = [Redis, Postgres, Mysql, Mongodb, Etcd, ZooKeeper, Kubernetes].into_iter().flat_map(faults);
    rows.chain([(Sentinel, Nemesis::ServerRestart, 10), (Etcd, Nemesis::Kill, 10)])
}

/// An election takes several seconds, so each of these runs has one to three.
fn nats_cluster_rows() -> impl Iterator<Item = Row> {
    use Nemesis::{BlackHole, Calm, ClusterRestart, Late, Partition, ReplyLost, ServerPause, ServerRestart};
    let of_cluster = |nemesis| row(StoreKind::NatsCluster, nemesis, 15);
    let partition = of_cluster(Partition);
    let elections = [ServerPause, ServerRestart, ClusterRestart, Partition].map(of_cluster);
    let network = [Calm, BlackHole, ReplyLost, Late].map(|nemesis| row(StoreKind::NatsCluster, nemesis, 6));
    let others =
        [Row { is_shared: true, ..partition }, row(StoreKind::NatsCluster, Nemesis::RollingRestart, 40)];
    elections.into_iter().chain(network).chain(others)
}

fn data_loss_rows() -> impl Iterator<Item = Row> {
    use StoreKind::{Cluster, Mysql, Postgres, Quorum, Redis, Sentinel};
    let rows = [Redis, Sentinel, Cluster, Postgres, Mysql].into_iter().flat_map(|kind| {
        // Only some of a cluster's primaries have a key.
        let loss = row(kind, Nemesis::DataLoss, if kind == Cluster { 50 } else { 20 });
        [loss, Row { is_shared: true, ..loss }]
    });
    rows.chain([row(Quorum, Nemesis::DataLoss, 20)])
}

/// Runs in which clients run jobs. Each implementation of the release gets an outage that outlasts the lease.
const JOB_ROWS: [(StoreKind, Nemesis, u64); 18] = [
    (StoreKind::Sqlite, Nemesis::Cancel, 2),
    (StoreKind::Sqlite, Nemesis::Kill, 4),
    (StoreKind::Redis, Nemesis::Cancel, 2),
    (StoreKind::Redis, Nemesis::ReplyLost, 4),
    (StoreKind::Redis, Nemesis::Outage, 6),
    (StoreKind::Postgres, Nemesis::Cancel, 2),
    (StoreKind::Postgres, Nemesis::Outage, 6),
    (StoreKind::Mysql, Nemesis::ReplyLost, 4),
    (StoreKind::Mysql, Nemesis::Outage, 6),
    (StoreKind::Mongodb, Nemesis::Outage, 6),
    (StoreKind::Etcd, Nemesis::Cancel, 3),
    (StoreKind::Etcd, Nemesis::Outage, 6),
    (StoreKind::S3, Nemesis::Cancel, 3),
    (StoreKind::S3, Nemesis::Outage, 6),
    (StoreKind::DynamoDb, Nemesis::Cancel, 3),
    (StoreKind::DynamoDb, Nemesis::Outage, 6),
    (StoreKind::Nats, Nemesis::Cancel, 3),
    (StoreKind::Nats, Nemesis::Outage, 6),
];

/// The rows of the default run, by their names.
const SAMPLE: [&str; 31] = [
    "memory panic", "memory no-runtime", "memory busy", "sqlite fork", "sqlite file-delete",
    "sqlite kill, shared", "sqlite cancel, jobs", "sqlite kill-takeover", "redis cancel", "redis pause",
    "redis server-forgets", "redis data-loss, shared", "redis server-evicts", "redis calm", "redis late",
    "redis half-open", "redis server-restart", "redis clock-forward-delay", "redis outage, jobs",
    "redis reply-lost, shared, batched", "redis cancel, shared, batched", "postgres reply-lost, batched",
    "postgres clock-forward", "postgres force", "postgres clock-back", "postgres delay", "postgres reset",
    "postgres server-pause", "postgres black-hole", "postgres async-commit-crash",
    "postgres reply-lost, shared, batched",
];

/// Each fault that the sampled stores can have at least once, and the broken stores that test the checker.
pub(crate) fn sample() -> Result<Vec<Row>, String> {
    let (sample, rest): (Vec<Row>, Vec<Row>) =
        all().into_iter().partition(|row| row.is_broken() || SAMPLE.contains(&row.to_string().as_str()));
    let is_missing = |row: &&Row| {
        sample.iter().any(|other| other.kind == row.kind)
            && !sample.iter().any(|other| other.nemesis == row.nemesis && !other.is_broken())
    };
    match rest.iter().find(is_missing) {
        Some(row) => Err(format!("`SAMPLE` lacks the fault of `{row}`")),
        None => Ok(sample),
    }
}

fn row(kind: StoreKind, nemesis: Nemesis, seconds: u64) -> Row {
    Row { kind, nemesis, is_shared: false, is_batched: false, has_tenants: false, runs_jobs: false, seconds }
}

/// The stores whose servers' clocks cannot be set.
const UNSETTABLE_CLOCKS: [StoreKind; 6] = [
    StoreKind::Etcd,
    StoreKind::ZooKeeper,
    StoreKind::Kubernetes,
    StoreKind::S3,
    StoreKind::DynamoDb,
    StoreKind::Nats,
];

/// All rows.
pub(crate) fn all() -> Vec<Row> {
    let mut rows = Vec::new();
    for (nemesis, seconds) in [
        (Nemesis::Calm, 2),
        (Nemesis::Cancel, 2),
        (Nemesis::Panic, 2),
        (Nemesis::NoRuntime, 2),
        (Nemesis::Fork, 2),
        (Nemesis::Busy, 5),
    ] {
        rows.push(row(StoreKind::Memory, nemesis, seconds));
    }

    for (nemesis, seconds) in [
        (Nemesis::Calm, 4),
        (Nemesis::Kill, 10),
        (Nemesis::KillTakeover, 6),
        (Nemesis::Pause, 10),
        (Nemesis::Cancel, 4),
        (Nemesis::Panic, 3),
        (Nemesis::NoRuntime, 3),
        (Nemesis::Fork, 3),
        (Nemesis::Busy, 6),
        (Nemesis::FileDelete, 5),
        (Nemesis::Force, 6),
    ] {
        rows.push(row(StoreKind::Sqlite, nemesis, seconds));
    }

    for kind in [StoreKind::Redis, StoreKind::Postgres, StoreKind::Mysql, StoreKind::Mongodb] {
        for (nemesis, seconds) in SERVER_FAULTS {
            rows.push(row(kind, nemesis, seconds));
        }
    }

    for kind in UNSETTABLE_CLOCKS {
        for (nemesis, seconds) in SERVER_FAULTS.into_iter().filter(|(nemesis, _)| !nemesis.needs_clock()) {
            rows.push(row(kind, nemesis, seconds * 3 / 2));
        }
    }

    for kind in [StoreKind::Sentinel, StoreKind::Cluster] {
        // One or two failovers each.
        rows.extend([Nemesis::ServerPause, Nemesis::ServerRestart].map(|nemesis| row(kind, nemesis, 10)));
        rows.push(row(kind, Nemesis::KillTakeover, 6));
    }
    rows.extend(nats_cluster_rows());

    for nemesis in [Nemesis::ServerForgets, Nemesis::ServerEvicts] {
        rows.push(row(StoreKind::Redis, nemesis, 6));
    }
    rows.extend(data_loss_rows());
    let crash = row(StoreKind::Postgres, Nemesis::AsyncCommitCrash, 6);
    rows.extend([
        crash,
        Row { is_shared: true, ..crash },
        Row { is_batched: true, ..crash },
        Row { runs_jobs: true, ..crash },
    ]);

    for (nemesis, seconds) in QUORUM_FAULTS {
        rows.push(row(StoreKind::Quorum, nemesis, seconds));
    }

    let shared = |kind, nemesis, seconds| Row { is_shared: true, ..row(kind, nemesis, seconds) };
    rows.extend(SHARED_KEY_ROWS.map(|(kind, nemesis, seconds)| shared(kind, nemesis, seconds)));
    for kind in [StoreKind::Redis, StoreKind::Postgres] {
        rows.extend(EDIT_FAULTS.map(|nemesis| shared(kind, nemesis, 6)));
    }
    rows.extend(
        [StoreKind::Sentinel, StoreKind::Cluster].map(|kind| shared(kind, Nemesis::ServerRestart, 10)),
    );

    for kind in [StoreKind::Redis, StoreKind::Postgres, StoreKind::Mysql, StoreKind::Mongodb] {
        rows.extend(BATCH_FAULTS.map(|nemesis| Row { is_batched: true, ..row(kind, nemesis, 4) }));
    }
    rows.extend(BATCH_FAULTS.map(|nemesis| Row {
        is_batched: true,
        has_tenants: true,
        ..shared(StoreKind::Postgres, nemesis, 4)
    }));
    for (kind, nemesis, seconds) in combining_rows() {
        rows.push(Row { is_batched: true, ..shared(kind, nemesis, seconds) });
    }

    rows.extend(
        JOB_ROWS.map(|(kind, nemesis, seconds)| Row { runs_jobs: true, ..row(kind, nemesis, seconds) }),
    );

    for (fault, _) in Fault::ALL {
        let runs_jobs = matches!(fault, Fault::IgnoresWindows | Fault::NeverReopens | Fault::IgnoresMinHold);
        let (nemesis, seconds) = match fault {
            Fault::EndsEarly | Fault::EndsLate => (Nemesis::Kill, 8),
            // The fault needs one client more at a time than there are permits.
            Fault::CountsWrong => (Nemesis::Calm, 5),
            _ if runs_jobs => (Nemesis::Calm, 2),
            _ => (Nemesis::Calm, 3),
        };
        let is_batched = fault == Fault::DropsFollowers;
        let is_shared = is_batched || matches!(fault, Fault::LetsAnybodyIn | Fault::CountsWrong);
        rows.push(Row {
            is_shared,
            is_batched,
            runs_jobs,
            ..row(StoreKind::Broken(fault), nemesis, seconds)
        });
    }

    rows
}
