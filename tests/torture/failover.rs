//! Stores whose servers fail over, or lose their last grants.

use std::time::Duration;

use crate::Failure;
use crate::rows::StoreKind;
use crate::servers::Server;
use crate::servers::cluster::Cluster;
use crate::servers::pair::Pair;
use crate::servers::redis::{Redis, with_grace};
use crate::servers::sentinel::SentinelGroup;

/// For how long a replica misses the writes before its promotion. Sentinel would reject it after ten seconds.
const REPLICA_LAG: Duration = Duration::from_secs(8);

/// A Redis deployment with automatic failover.
pub(crate) enum FailoverGroup {
    Sentinel(SentinelGroup),
    Cluster(Cluster),
}

impl FailoverGroup {
    /// Pauses or kills a primary until a replica is promoted. Once back, it also acts as a primary, for `overlap` or
    /// until its cluster demotes it.
    pub(crate) fn fail_over(&mut self, pause: bool, overlap: Duration) -> Result<(), Failure> {
        let former = self.primary()?;
        let server = self.server(former);
        if pause {
            server.pause()?;
        } else {
            server.kill()?;
        }

        let primary = match self {
            Self::Sentinel(sentinel) => sentinel.wait_for_promotion(former)?,
            Self::Cluster(cluster) => cluster.wait_for_promotion(former)?,
        };

        let server = self.server(former);
        if pause {
            server.resume()?;
        } else {
            server.restart()?;
        }

        std::thread::sleep(overlap);
        match self {
            Self::Sentinel(sentinel) => sentinel.demote(former, primary),
            Self::Cluster(cluster) => cluster.wait_for_resync(former),
        }
    }

    pub(crate) fn primary(&self) -> Result<usize, Failure> {
        match self {
            Self::Sentinel(sentinel) => sentinel.primary(),
            Self::Cluster(cluster) => cluster.primary(),
        }
    }

    pub(crate) fn server(&mut self, number: usize) -> &mut Server {
        match self {
            Self::Sentinel(sentinel) => &mut sentinel.servers[number],
            Self::Cluster(cluster) => &mut cluster.nodes[number],
        }
    }
}

/// A store with a plain URL, and so with a grace period.
pub(crate) enum LossyStore {
    /// One server, or those of a quorum. They have no persistence.
    Redis(Vec<Server>),
    Group(FailoverGroup),
    /// The flag is set after the only failover, which leaves no replica.
    Sql(Box<Pair>, bool),
}

impl LossyStore {
    /// Returns the store and its URL.
    pub(crate) fn start(kind: StoreKind) -> Result<(Self, String), Failure> {
        let sql = |pair: Pair| (pair.primary.url(), Self::Sql(Box::new(pair), false));
        let (url, store) = match kind {
            StoreKind::Postgres => sql(Pair::postgres()?),
            StoreKind::Mysql => sql(Pair::mysql()?),
            StoreKind::Sentinel => {
                let group = SentinelGroup::start(1)?;
                (group.url(), Self::Group(FailoverGroup::Sentinel(group)))
            }
            StoreKind::Cluster => {
                let cluster = Cluster::start(3, true)?;
                (cluster.url(), Self::Group(FailoverGroup::Cluster(cluster)))
            }
            _ => {
                let (count, scheme) = if kind == StoreKind::Quorum { (3, "quorum:") } else { (1, "") };
                let servers =
                    (0..count).map(|_| Server::start(Redis::default())).collect::<Result<Vec<_>, _>>()?;
                let urls: Vec<_> = servers.iter().map(Server::url).collect();
                (format!("{scheme}{}", urls.join(" ")), Self::Redis(servers))
            }
        };
        Ok((store, with_grace(&url)))
    }

    pub(crate) fn lose_grants(&mut self) -> Result<(), Failure> {
        match self {
            Self::Redis(servers) => {
                servers.iter_mut().try_for_each(|server| server.kill().and_then(|()| server.restart()))
            }
            Self::Group(group) => {
                let primary = group.primary()?;
                Redis::stop_replication(group.server(primary).endpoint.address())?;
                std::thread::sleep(REPLICA_LAG);
                group.fail_over(false, Duration::ZERO)
            }
            Self::Sql(_, true) => Ok(()),
            Self::Sql(pair, has_failed_over) => {
                *has_failed_over = true;
                pair.stop_replication()?;
                std::thread::sleep(REPLICA_LAG);
                pair.fail_over_in_place()
            }
        }
    }
}
