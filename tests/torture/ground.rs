//! Sets up what a store needs: nothing, a file, or dedicated servers, each behind a proxy.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use crate::Failure;
use crate::history::{Event, History, now};
use crate::nemesis::Nemesis;
use crate::proxy::{Proxy, Weather};
use crate::random::Random;
use crate::rows::{Kind, Row};
use crate::servers::clock::{Clock, Clocked};
use crate::servers::cluster::Cluster;
use crate::servers::etcd::Etcd;
use crate::servers::kubernetes::Kubernetes;
use crate::servers::mariadb::MariaDb;
use crate::servers::mongodb::MongoDb;
use crate::servers::postgres::Postgres;
use crate::servers::redis::Redis;
use crate::servers::sentinel::SentinelGroup;
use crate::servers::zookeeper::ZooKeeper;
use crate::servers::{Program, Server};

/// The store under test. Dropping it stops everything that was started for the store.
pub(crate) struct Ground {
    /// The URL that clients open.
    pub(crate) store: String,
    /// The URL that the monitor opens. It bypasses the proxy, if clients use one.
    pub(crate) direct: String,
    /// The store's servers. Faults are injected into the first.
    sites: Vec<Site>,
    /// Set instead of `servers` for a store that fails over.
    group: Option<Group>,
}

/// A Redis deployment with automatic failover.
enum Group {
    Watched(SentinelGroup),
    Cluster(Cluster),
}

/// A server, with the proxy and the clock that inject faults into it.
struct Site {
    server: Server,
    proxy: Proxy,
    clock: Option<Clock>,
}

/// The number of servers in the quorum.
const NODES: usize = 5;

impl Ground {
    pub(crate) fn start(row: Row, directory: &Path) -> Result<Self, Failure> {
        let file = format!("sqlite:{}", directory.join("locks.db").display());
        let programs: Vec<Box<dyn Program>> = match row.kind {
            Kind::Redis => vec![Box::new(redis(row.nemesis))],
            Kind::Quorum => {
                (0..NODES).map(|_| -> Box<dyn Program> { Box::new(redis(row.nemesis)) }).collect()
            }
            Kind::Postgres => vec![Box::new(Postgres::default().migrating())],
            Kind::Mysql => vec![Box::new(MariaDb::default().migrating())],
            Kind::Mongodb if row.nemesis.is_of_the_clock() => vec![Box::new(MongoDb::for_clock_changes())],
            Kind::Mongodb => vec![Box::new(MongoDb::default())],
            Kind::Etcd => vec![Box::new(Etcd::standalone()?)],
            Kind::ZooKeeper => vec![Box::new(ZooKeeper::standalone())],
            Kind::Kubernetes => vec![Box::new(Kubernetes::default())],
            Kind::Sentinel => {
                let sentinel = SentinelGroup::start(1)?;
                return Ok(Self::group(&sentinel.url(), Group::Watched(sentinel)));
            }
            Kind::Cluster => {
                let cluster = Cluster::start(3, true)?;
                return Ok(Self::group(&cluster.url(), Group::Cluster(cluster)));
            }
            Kind::Memory | Kind::Sqlite | Kind::Broken(_) => Vec::new(),
        };
        let store = match row.kind {
            _ if !programs.is_empty() => return Self::of(programs, row.nemesis, directory),
            Kind::Memory => "memory:".to_owned(),
            Kind::Broken(_) if row.nemesis.is_of_processes() => format!("{}:{file}", row.store()),
            Kind::Broken(_) => format!("{}:memory:", row.store()),
            _ => file,
        };
        Ok(Self { direct: store.clone(), store, sites: Vec::new(), group: None })
    }

    fn group(url: &str, group: Group) -> Self {
        let store = format!("{url}?replicas=1");
        Self { direct: store.clone(), store, sites: Vec::new(), group: Some(group) }
    }

    fn of(programs: Vec<Box<dyn Program>>, nemesis: Nemesis, directory: &Path) -> Result<Self, Failure> {
        std::fs::set_permissions(directory, Permissions::from_mode(0o755))?;
        let start =
            |(number, program)| Site::start(program, nemesis, &directory.join(format!("server-{number}")));
        let servers: Vec<Site> = programs.into_iter().enumerate().map(start).collect::<Result<_, _>>()?;
        let direct = url(servers.iter().map(|server| server.server.url()).collect());
        // Use the proxy only for network faults, because it adds latency.
        let store = if nemesis.is_of_the_proxy() {
            url(servers.iter().map(|server| server.server.url_at(server.proxy.address)).collect())
        } else {
            direct.clone()
        };
        Ok(Self { store, direct, sites: servers, group: None })
    }

    /// Injects one fault into a server or its network, and undoes it afterwards, except for a clock change.
    pub(crate) fn disturb(
        &mut self,
        nemesis: Nemesis,
        random: &mut Random,
        ttl: Duration,
        history: &History,
    ) -> Result<(), Failure> {
        if let Some(group) = &mut self.group {
            std::thread::sleep(random.share(ttl, 20..60));
            let from = now();
            group.fail_over(nemesis == Nemesis::ServerPause, random.share(ttl, 20..100))?;
            history.write(&Event::Disturbed { how: nemesis.name().to_owned(), from, to: now() });
            return Ok(());
        }
        let server = self.sites.first_mut().ok_or_else(|| format!("{} needs a server", nemesis.name()))?;
        let pause = match nemesis {
            // Two steps of the clock before the holder has renewed its lease would act like one step of their sum.
            Nemesis::ClockForwardDelay => random.share(ttl, 220..260),
            _ => random.share(ttl, 20..60),
        };
        std::thread::sleep(pause);
        let from = now();
        server.disturb(nemesis, random, ttl)?;
        history.write(&Event::Disturbed { how: nemesis.name().to_owned(), from, to: now() });
        Ok(())
    }
}

impl Group {
    /// Pauses or kills a primary until a replica is promoted. Once back, it also acts as a primary, for `overlap` or
    /// until its cluster demotes it.
    fn fail_over(&mut self, pause: bool, overlap: Duration) -> Result<(), Failure> {
        let former = match self {
            Self::Watched(sentinel) => sentinel.primary()?,
            Self::Cluster(cluster) => cluster.primary()?,
        };
        let server = self.server(former);
        if pause {
            server.pause()?;
        } else {
            server.kill()?;
        }
        let primary = match self {
            Self::Watched(sentinel) => sentinel.wait_for_promotion(former)?,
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
            Self::Watched(sentinel) => sentinel.demote(former, primary),
            Self::Cluster(cluster) => cluster.wait_for_resync(former),
        }
    }

    fn server(&mut self, number: usize) -> &mut Server {
        match self {
            Self::Watched(sentinel) => &mut sentinel.servers[number],
            Self::Cluster(cluster) => &mut cluster.nodes[number],
        }
    }
}

/// The URL of the only server, or of the quorum of all.
fn url(mut urls: Vec<String>) -> String {
    if urls.len() > 1 { format!("quorum:{}", urls.join(" ")) } else { urls.pop().unwrap_or_default() }
}

impl Site {
    /// Uses a dedicated directory, because the server's files there may belong to another user.
    fn start(program: Box<dyn Program>, nemesis: Nemesis, directory: &Path) -> Result<Self, Failure> {
        std::fs::create_dir(directory)?;
        let (server, clock) = if nemesis.is_of_the_clock() {
            let clocks = directory.with_extension("clock");
            std::fs::create_dir(&clocks)?;
            let (program, clock) = Clocked::new(program, &clocks)?;
            (Server::start_in(program, directory)?, Some(clock))
        } else {
            (Server::start_in(program, directory)?, None)
        };
        let proxy = Proxy::start(server.endpoint.address())?;
        Ok(Self { server, proxy, clock })
    }

    fn disturb(&mut self, nemesis: Nemesis, random: &mut Random, ttl: Duration) -> Result<(), Failure> {
        match nemesis {
            Nemesis::ServerPause => {
                self.server.pause()?;
                std::thread::sleep(random.share(ttl, 20..200));
                self.server.resume()
            }
            Nemesis::ServerRestart | Nemesis::ServerForgets => {
                self.server.kill()?;
                std::thread::sleep(random.share(ttl, 0..20));
                self.server.restart()
            }
            // Write as many keys as fit once more. Each of the older keys then stays with a chance of one in three.
            Nemesis::ServerEvicts => Redis::fill(self.server.endpoint.address(), 60),
            Nemesis::ClockBack if random.percent(50) => self.clock()?.back(random.share(ttl, 50..300)),
            Nemesis::ClockBack => self.clock()?.back(Duration::from_secs(3600)),
            Nemesis::ClockForward => self.clock()?.forward(random.share(ttl, 80..300)),
            Nemesis::ClockForwardDelay => self.clock()?.forward(ttl.mul_f64(0.8)),
            _ => {
                self.proxy.set(weather(nemesis, random, ttl));
                std::thread::sleep(random.share(ttl, 10..50));
                self.proxy.set(Weather::Fine);
                Ok(())
            }
        }
    }

    fn clock(&mut self) -> Result<&mut Clock, Failure> {
        self.clock.as_mut().ok_or_else(|| "the server's clock cannot be set".into())
    }
}

fn weather(nemesis: Nemesis, random: &mut Random, ttl: Duration) -> Weather {
    let slow = random.share(ttl, 10..60);
    match (nemesis, random.percent(50)) {
        (Nemesis::ReplyLost, _) => Weather::LoseAnswers,
        (Nemesis::Delay, true) => Weather::DelayRequests(slow),
        (Nemesis::Delay, false) => Weather::DelayAnswers(slow),
        (Nemesis::Reset, true) => Weather::ResetAfterRequest,
        (Nemesis::Reset, false) => Weather::ResetBeforeRequest,
        (Nemesis::HalfOpen, _) => Weather::CloseServerSide,
        (Nemesis::Late, _) => Weather::DeliverLate(random.share(ttl, 5..150)),
        _ => Weather::Swallow,
    }
}

fn redis(nemesis: Nemesis) -> Redis {
    match nemesis {
        Nemesis::ServerRestart => Redis::durable(),
        Nemesis::ServerEvicts => Redis::evicting(),
        _ => Redis::default(),
    }
}
