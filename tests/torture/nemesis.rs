//! The faults that a run can inject, and what each of them requires.

use serde::{Deserialize, Serialize};

/// The kind of fault that a run injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Nemesis {
    Calm,
    /// Clients are killed and started again.
    Kill,
    /// The same with a takeover directory, and with leases so long that their expiry comes too late.
    KillTakeover,
    /// Clients are stopped, for a fifth of a lease up to three leases, and then continue.
    Pause,
    /// Calls are dropped at any moment.
    Cancel,
    /// Guards are dropped on threads without a runtime, and after their own runtime has ended.
    NoRuntime,
    Panic,
    Fork,
    /// Bodies block their executor for longer than the lease.
    Busy,
    /// The database's files are deleted while it is used.
    FileDelete,
    /// An operator force-releases held leases.
    Force,
    /// The server is stopped, and then continues.
    ServerPause,
    /// The server is killed, and started again with the data that it has written to disk.
    ServerRestart,
    /// The same for a PostgreSQL whose `synchronous_commit` is off.
    AsyncCommitCrash,
    /// All servers of a cluster are killed, and started again with their data.
    ClusterRestart,
    /// The servers of a cluster are shut down gracefully and started again, one after another.
    RollingRestart,
    /// The leader is cut off from its cluster, while clients still reach it.
    Partition,
    /// The server is killed, and started again without data. The grace period is off.
    ServerForgets,
    /// A restart or a failover loses grants, and the grace period is on.
    DataLoss,
    /// The server removes records, because it needs memory for others.
    ServerEvicts,
    /// The server's wall clock is set back, by up to an hour.
    ClockBack,
    /// The server's wall clock is set forward, by about a lease or more.
    ClockForward,
    /// The server's wall clock is set forward, by less than the lock delay.
    ClockForwardDelay,
    /// Requests arrive, but their responses are lost.
    ReplyLost,
    /// One direction of the connection is slow.
    Delay,
    /// All packets are dropped silently.
    BlackHole,
    /// Connections are reset before or after a request got through.
    Reset,
    /// The server's side of a connection is closed, but the client's is not.
    HalfOpen,
    /// Connections are reset, and the requests that were sent there arrive later.
    Late,
    /// No request gets through for two leases.
    Outage,
}

impl Nemesis {
    pub(crate) const ALL: [(Self, &str); 30] = [
        (Self::Calm, "calm"),
        (Self::Kill, "kill"),
        (Self::KillTakeover, "kill-takeover"),
        (Self::Pause, "pause"),
        (Self::Cancel, "cancel"),
        (Self::NoRuntime, "no-runtime"),
        (Self::Panic, "panic"),
        (Self::Fork, "fork"),
        (Self::Busy, "busy"),
        (Self::FileDelete, "file-delete"),
        (Self::Force, "force"),
        (Self::ServerPause, "server-pause"),
        (Self::ServerRestart, "server-restart"),
        (Self::AsyncCommitCrash, "async-commit-crash"),
        (Self::ClusterRestart, "cluster-restart"),
        (Self::RollingRestart, "rolling-restart"),
        (Self::Partition, "partition"),
        (Self::ServerForgets, "server-forgets"),
        (Self::DataLoss, "data-loss"),
        (Self::ServerEvicts, "server-evicts"),
        (Self::ClockBack, "clock-back"),
        (Self::ClockForward, "clock-forward"),
        (Self::ClockForwardDelay, "clock-forward-delay"),
        (Self::ReplyLost, "reply-lost"),
        (Self::Delay, "delay"),
        (Self::BlackHole, "black-hole"),
        (Self::Reset, "reset"),
        (Self::HalfOpen, "half-open"),
        (Self::Late, "late"),
        (Self::Outage, "outage"),
    ];

    pub(crate) fn name(self) -> &'static str {
        Self::ALL.iter().find(|(nemesis, _)| *nemesis == self).map_or("", |(_, name)| name)
    }

    /// A short description for the tables.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::Calm => "nothing",
            Self::Kill => "clients are killed",
            Self::KillTakeover => "clients are killed, with takeover on",
            Self::Pause => "clients are stalled for 0.2 to 3 leases",
            Self::Cancel => "calls are dropped at any moment",
            Self::Panic => "bodies panic",
            Self::NoRuntime => "guards are dropped without a runtime",
            Self::Fork => "clients fork while they hold locks",
            Self::Busy => "bodies block their executor for longer than the lease",
            Self::FileDelete => "the database's files are deleted",
            Self::Force => "an operator force-releases held locks",
            Self::ServerPause => "the server is stalled",
            Self::ServerRestart => "the server crashes and keeps its data",
            Self::AsyncCommitCrash => "the server crashes, and `synchronous_commit` is off",
            Self::ClusterRestart => "all servers crash and keep their data",
            Self::RollingRestart => "the servers are restarted one after another",
            Self::Partition => "the leader is cut off from its cluster, but not from its clients",
            Self::ServerForgets => "the server crashes and loses its data, without a grace period",
            Self::DataLoss => "a restart or a failover loses grants",
            Self::ServerEvicts => "the server evicts records",
            Self::ClockBack => "the server's clock is set back, by up to an hour",
            Self::ClockForward => "the server's clock is set forward, by a lease and more",
            Self::ClockForwardDelay => "the same, by less than the lock delay",
            Self::ReplyLost => "answers are lost",
            Self::Delay => "one direction is slow",
            Self::BlackHole => "all packets are dropped",
            Self::Reset => "connections are reset",
            Self::HalfOpen => "the server's side of connections is gone",
            Self::Late => "requests arrive late, after a reset",
            Self::Outage => "the server is unreachable for two leases",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|(_, known)| *known == name).map(|(nemesis, _)| *nemesis)
    }

    /// Whether it needs a server.
    pub(crate) fn needs_server(self) -> bool {
        matches!(self, Self::ServerPause | Self::ServerRestart | Self::ServerForgets | Self::ServerEvicts)
            || matches!(
                self,
                Self::AsyncCommitCrash
                    | Self::ClusterRestart
                    | Self::RollingRestart
                    | Self::Partition
                    | Self::DataLoss
            )
            || self.needs_clock()
            || self.needs_proxy()
    }

    /// Whether it kills a server, and starts it again.
    pub(crate) fn crashes_server(self) -> bool {
        matches!(
            self,
            Self::ServerRestart | Self::AsyncCommitCrash | Self::ClusterRestart | Self::ServerForgets
        )
    }

    /// Whether it needs a server whose clock can be set.
    pub(crate) fn needs_clock(self) -> bool {
        matches!(self, Self::ClockBack | Self::ClockForward | Self::ClockForwardDelay)
    }

    /// Whether it needs a server that can be reached through the proxy.
    pub(crate) fn needs_proxy(self) -> bool {
        matches!(
            self,
            Self::ReplyLost
                | Self::Delay
                | Self::BlackHole
                | Self::Reset
                | Self::HalfOpen
                | Self::Late
                | Self::Outage
        )
    }

    /// Whether it needs clients that are separate processes.
    pub(crate) fn needs_processes(self) -> bool {
        matches!(self, Self::Kill | Self::KillTakeover | Self::Pause)
    }

    /// Whether keys are granted to others before their holders can detect the loss.
    pub(crate) fn revokes_leases(self) -> bool {
        matches!(
            self,
            Self::FileDelete | Self::ServerForgets | Self::ServerEvicts | Self::ClockForward | Self::Force
        )
    }
}
