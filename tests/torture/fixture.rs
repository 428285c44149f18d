//! Sets up what a store needs: nothing, a file, or dedicated servers, each behind a proxy.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use crate::Failure;
use crate::failover::{FailoverGroup, LossyStore};
use crate::history::{Event, History, now};
use crate::nats::ProxiedCluster;
use crate::nemesis::Nemesis;
use crate::proxy::{NetworkState, Proxy};
use crate::random::Random;
use crate::rows::{Row, StoreKind};
use crate::servers::clock::{Clock, Clocked};
use crate::servers::cluster::Cluster;
use crate::servers::dynamodb::Dynoxide;
use crate::servers::etcd::Etcd;
use crate::servers::kubernetes::Kubernetes;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::nats::Nats;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::s3::S3;
use crate::servers::sentinel::SentinelGroup;
use crate::servers::zookeeper::ZooKeeper;
use crate::servers::{Program, Server};

/// How late a request arrives at most, in percent of a lease.
pub(crate) const MAX_DELAY_PERCENT: u32 = 150;

/// The store under test. Dropping it stops everything that was started for the store.
#[derive(Default)]
pub(crate) struct Fixture {
    /// The URL that clients open.
    pub(crate) store_url: String,
    /// The URL that the monitor opens. It bypasses the proxy, if clients use one.
    pub(crate) direct_url: String,
    /// The store's servers. Faults are injected into the first.
    servers: Vec<ProxiedServer>,
    /// Set instead of `servers` for a store that fails over.
    failover_group: Option<FailoverGroup>,
    nats_cluster: Option<ProxiedCluster>,
    /// Set instead of `servers` for a loss of data.
    lossy: Option<LossyStore>,
}

/// A server, with the proxy and the clock that inject faults into it.
struct ProxiedServer {
    inner: Server,
    proxy: Proxy,
    clock: Option<Clock>,
}

/// The number of servers in the quorum.
const QUORUM_NODES: usize = 5;

impl Fixture {
    pub(crate) fn start(row: Row, directory: &Path) -> Result<Self, Failure> {
        if row.nemesis == Nemesis::DataLoss {
            let (lossy, url) = LossyStore::start(row.kind)?;
            return Ok(Self {
                store_url: url.clone(),
                direct_url: url,
                lossy: Some(lossy),
                ..Self::default()
            });
        }

        let file = format!("sqlite:{}", directory.join("locks.db").display());
        let programs: Vec<Box<dyn Program>> = match row.kind {
            StoreKind::Redis => vec![Box::new(redis_for(row.nemesis))],
            StoreKind::Quorum => {
                (0..QUORUM_NODES).map(|_| -> Box<dyn Program> { Box::new(redis_for(row.nemesis)) }).collect()
            }
            StoreKind::Postgres if row.nemesis == Nemesis::AsyncCommitCrash => {
                vec![Box::new(
                    Postgres::with(&["synchronous_commit=off", "wal_writer_delay=10s"]).migrating(),
                )]
            }
            StoreKind::Postgres => vec![Box::new(Postgres::default().migrating())],
            StoreKind::Mysql => vec![Box::new(MariaDb::default().migrating())],
            StoreKind::Mongodb if row.nemesis.needs_clock() => vec![Box::new(MongoDb::for_clock_changes())],
            StoreKind::Mongodb => vec![Box::new(MongoDb::default())],
            StoreKind::Etcd => vec![Box::new(Etcd::standalone()?)],
            StoreKind::ZooKeeper => vec![Box::new(ZooKeeper::standalone())],
            StoreKind::Kubernetes => vec![Box::new(Kubernetes::default())],
            StoreKind::S3 => vec![Box::new(S3::selected())],
            StoreKind::DynamoDb => vec![Box::new(Dynoxide)],
            StoreKind::Nats => vec![Box::new(Nats::default())],
            StoreKind::NatsCluster => {
                let nats = ProxiedCluster::start(row.nemesis)?;
                let direct_url = nats.cluster.url();
                let store_url =
                    if row.nemesis.needs_proxy() { nats.proxied_url() } else { direct_url.clone() };
                return Ok(Self { store_url, direct_url, nats_cluster: Some(nats), ..Self::default() });
            }
            StoreKind::Sentinel => {
                let sentinel = SentinelGroup::start(1)?;
                return Ok(Self::from_failover_group(&sentinel.url(), FailoverGroup::Sentinel(sentinel)));
            }
            StoreKind::Cluster => {
                let cluster = Cluster::start(3, true)?;
                return Ok(Self::from_failover_group(&cluster.url(), FailoverGroup::Cluster(cluster)));
            }
            StoreKind::Memory | StoreKind::Sqlite | StoreKind::Broken(_) => Vec::new(),
        };

        let store = match row.kind {
            _ if !programs.is_empty() => return Self::from_programs(programs, row.nemesis, directory),
            StoreKind::Memory => "memory:".to_owned(),
            StoreKind::Broken(_) if row.nemesis.needs_processes() || row.runs_jobs => {
                format!("{}:{file}", row.store_name())
            }
            StoreKind::Broken(_) => format!("{}:memory:", row.store_name()),
            _ => file,
        };
        Ok(Self { direct_url: store.clone(), store_url: store, ..Self::default() })
    }

    fn from_failover_group(url: &str, group: FailoverGroup) -> Self {
        let store = format!("{url}&replicas=1");
        Self { direct_url: store.clone(), store_url: store, failover_group: Some(group), ..Self::default() }
    }

    fn from_programs(
        programs: Vec<Box<dyn Program>>,
        nemesis: Nemesis,
        directory: &Path,
    ) -> Result<Self, Failure> {
        std::fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        let start = |(number, program)| {
            ProxiedServer::start(program, nemesis, &directory.join(format!("server-{number}")))
        };
        let servers: Vec<ProxiedServer> =
            programs.into_iter().enumerate().map(start).collect::<Result<_, _>>()?;
        let direct = combined_url(servers.iter().map(|server| server.inner.url()).collect());
        // Use the proxy only for network faults, because it adds latency.
        let store = if nemesis.needs_proxy() {
            combined_url(servers.iter().map(|server| server.inner.url_at(server.proxy.address)).collect())
        } else {
            direct.clone()
        };
        // Calls race in either mode, so this one covers both.
        let store = if store.starts_with("zookeeper:") { store + "?fair=true" } else { store };
        Ok(Self { store_url: store, direct_url: direct, servers, ..Self::default() })
    }

    /// How long the store is left alone before the next fault.
    pub(crate) fn pause_before(&self, nemesis: Nemesis, random: &mut Random, ttl: Duration) -> Duration {
        let ttl_percent = match nemesis {
            // After an election, clients need time to reconnect and to hold locks again.
            _ if self.nats_cluster.is_some() && !nemesis.needs_proxy() => 200..300,
            // Sometimes within the last grace period, and mostly after it.
            Nemesis::DataLoss => 5..20,
            // Two steps of the clock before the holder has renewed its lease would act like one step of their sum.
            Nemesis::ClockForwardDelay => 220..260,
            // Clients need time to reconnect, and to start bodies that end during the next outage.
            Nemesis::Outage => 100..120,
            _ => 20..60,
        };
        random.fraction_of(ttl, ttl_percent)
    }

    /// Injects one fault into a server or its network, and undoes it afterwards, except for a clock change.
    pub(crate) fn inject_fault(
        &mut self,
        nemesis: Nemesis,
        random: &mut Random,
        ttl: Duration,
        history: &History,
    ) -> Result<(), Failure> {
        let from = now();
        if let Some(nats) = &mut self.nats_cluster {
            nats.inject_fault(nemesis, random, ttl)?;
        } else if let Some(lossy) = &mut self.lossy {
            lossy.lose_grants()?;
        } else if let Some(group) = &mut self.failover_group {
            group.fail_over(nemesis == Nemesis::ServerPause, random.fraction_of(ttl, 20..100))?;
        } else {
            let server =
                self.servers.first_mut().ok_or_else(|| format!("{} needs a server", nemesis.name()))?;
            server.inject_fault(nemesis, random, ttl)?;
        }
        history.write(&Event::Disturbed { how: nemesis.name().to_owned(), from, to: now() });
        Ok(())
    }
}

/// The URL of the only server, or of the quorum of all.
fn combined_url(mut urls: Vec<String>) -> String {
    if urls.len() > 1 { format!("quorum:{}", urls.join(" ")) } else { urls.pop().unwrap_or_default() }
}

impl ProxiedServer {
    /// Uses a dedicated directory, because the server's files there may belong to another user.
    fn start(program: Box<dyn Program>, nemesis: Nemesis, directory: &Path) -> Result<Self, Failure> {
        std::fs::create_dir(directory)?;
        let (server, clock) = if nemesis.needs_clock() {
            let clocks = directory.with_extension("clock");
            std::fs::create_dir(&clocks)?;
            let (program, clock) = Clocked::new(program, &clocks)?;
            (Server::start_in(program, directory)?, Some(clock))
        } else {
            (Server::start_in(program, directory)?, None)
        };
        let proxy = Proxy::start(server.endpoint.address())?;
        Ok(Self { inner: server, proxy, clock })
    }

    fn inject_fault(&mut self, nemesis: Nemesis, random: &mut Random, ttl: Duration) -> Result<(), Failure> {
        match nemesis {
            Nemesis::ServerPause => {
                self.inner.pause()?;
                std::thread::sleep(random.fraction_of(ttl, 20..200));
                self.inner.resume()
            }
            Nemesis::ServerRestart | Nemesis::AsyncCommitCrash | Nemesis::ServerForgets => {
                self.inner.kill()?;
                std::thread::sleep(random.fraction_of(ttl, 0..20));
                self.inner.restart()
            }
            // Write as many keys as fit once more. Each of the older keys then stays with a chance of one in three.
            Nemesis::ServerEvicts => Redis::fill(self.inner.endpoint.address(), 60),
            Nemesis::ClockBack if random.percent(50) => self.clock()?.back(random.fraction_of(ttl, 50..300)),
            Nemesis::ClockBack => self.clock()?.back(Duration::from_secs(3600)),
            Nemesis::ClockForward => self.clock()?.forward(random.fraction_of(ttl, 80..300)),
            Nemesis::ClockForwardDelay => self.clock()?.forward(ttl.mul_f64(0.8)),
            _ => {
                disturb_network(std::slice::from_ref(&self.proxy), nemesis, random, ttl);
                Ok(())
            }
        }
    }

    fn clock(&mut self) -> Result<&mut Clock, Failure> {
        self.clock.as_mut().ok_or_else(|| "the server's clock cannot be set".into())
    }
}

/// Injects one network fault into all `proxies` at once, and ends it.
pub(crate) fn disturb_network(proxies: &[Proxy], nemesis: Nemesis, random: &mut Random, ttl: Duration) {
    let set_state = |state: NetworkState| proxies.iter().for_each(|proxy| proxy.set_state(state));
    set_state(network_fault(nemesis, random, ttl));
    let ttl_percent = if nemesis == Nemesis::Outage { 200..220 } else { 10..50 };
    std::thread::sleep(random.fraction_of(ttl, ttl_percent));
    set_state(NetworkState::Healthy);
}

fn network_fault(nemesis: Nemesis, random: &mut Random, ttl: Duration) -> NetworkState {
    let slow = random.fraction_of(ttl, 10..60);
    match (nemesis, random.percent(50)) {
        (Nemesis::ReplyLost, _) => NetworkState::DropResponses,
        (Nemesis::Delay, true) => NetworkState::DelayRequests(slow),
        (Nemesis::Delay, false) => NetworkState::DelayResponses(slow),
        (Nemesis::Reset, true) => NetworkState::ResetAfterRequest,
        (Nemesis::Reset, false) | (Nemesis::Outage, _) => NetworkState::ResetBeforeRequest,
        (Nemesis::HalfOpen, _) => NetworkState::CloseServerSide,
        (Nemesis::Late, _) => NetworkState::DeliverLate(random.fraction_of(ttl, 5..MAX_DELAY_PERCENT.into())),
        _ => NetworkState::BlackHole,
    }
}

fn redis_for(nemesis: Nemesis) -> Redis {
    match nemesis {
        Nemesis::ServerRestart => Redis::durable(),
        Nemesis::ServerEvicts => Redis::evicting(),
        _ => Redis::default(),
    }
}
