//! A Redis primary with replicas, and the Sentinels that promote one of them when the primary is gone.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use super::redis::{NO_GRACE, Redis};
use super::{Endpoint, Failure, Program, SERVER_TIMEOUT, Server};

/// The primary's name among the Sentinels.
const PRIMARY_NAME: &str = "locks";
/// Fewer could not outvote one that is cut off.
const SENTINELS: usize = 3;

/// One Sentinel.
#[derive(Debug)]
pub struct Sentinel {
    /// The port of the primary at the start.
    pub primary: u16,
    /// How many Sentinels must agree that the primary is gone.
    pub quorum: usize,
    /// Extra command-line arguments.
    pub options: Vec<String>,
}

impl Program for Sentinel {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(Redis::binary_path()?);
        command.arg(endpoint.directory.join("sentinel.conf")).args(["--sentinel", "--bind", "127.0.0.1"]);
        command.args(["--port", &endpoint.port.to_string()]).arg("--dir").arg(&endpoint.directory);
        command.args(&self.options);
        Ok(command)
    }

    fn prepare(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let Self { primary, quorum, .. } = self;
        let settings = format!(
            "sentinel monitor {PRIMARY_NAME} 127.0.0.1 {primary} {quorum}\n\
             sentinel down-after-milliseconds {PRIMARY_NAME} 1000\n\
             sentinel failover-timeout {PRIMARY_NAME} 3000\n"
        );
        Ok(fs::write(endpoint.directory.join("sentinel.conf"), settings)?)
    }

    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        Redis::send(endpoint.address(), &["PING"]).map(drop)
    }

    fn url(&self, address: SocketAddr) -> String {
        url([address])
    }
}

/// The URL with all these Sentinels.
pub fn url(sentinels: impl IntoIterator<Item = SocketAddr>) -> String {
    let addresses: Vec<_> = sentinels.into_iter().map(|address| address.to_string()).collect();
    format!("redis+sentinel://{}/{PRIMARY_NAME}{NO_GRACE}", addresses.join(","))
}

/// Servers of which one is the primary, and the Sentinels that watch it.
pub struct SentinelGroup {
    pub servers: Vec<Server>,
    pub sentinels: Vec<Server>,
}

impl SentinelGroup {
    /// Starts a primary, this many replicas, and Sentinels that know each other.
    pub fn start(replicas: usize) -> Result<Self, Failure> {
        let durable = ["--appendonly", "yes"];
        let mut servers = vec![Server::start(Redis::with(&durable))?];
        let primary = servers[0].endpoint.port;
        for _ in 0..replicas {
            servers.push(Server::start(Redis::replica_of(primary).args(&durable))?);
        }
        let start = |_| Server::start(Sentinel { primary, quorum: SENTINELS / 2 + 1, options: Vec::new() });
        let sentinels = (0..SENTINELS).map(start).collect::<Result<Vec<_>, _>>()?;
        let group = Self { servers, sentinels };
        let others = format!("num-other-sentinels\r\n$1\r\n{}\r\n", SENTINELS - 1);
        let slaves = format!("num-slaves\r\n$1\r\n{replicas}\r\n");
        for sentinel in &group.sentinels {
            wait_until("the Sentinels to know all", || {
                let known = Redis::send(sentinel.endpoint.address(), &["SENTINEL", "MASTER", PRIMARY_NAME])?;
                Ok(known.contains(&others) && known.contains(&slaves))
            })?;
        }
        Ok(group)
    }

    pub fn url(&self) -> String {
        url(self.sentinels.iter().map(|sentinel| sentinel.endpoint.address()))
    }

    /// The index of the primary, according to a majority of the Sentinels.
    pub fn primary(&self) -> Result<usize, Failure> {
        for (number, server) in self.servers.iter().enumerate() {
            let port = format!("\r\n{}\r\n", server.endpoint.port);
            let names = |sentinel: &&Server| {
                let command = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", PRIMARY_NAME];
                Redis::send(sentinel.endpoint.address(), &command).is_ok_and(|reply| reply.contains(&port))
            };
            if self.sentinels.iter().filter(names).count() > SENTINELS / 2 {
                return Ok(number);
            }
        }
        Err("the Sentinels do not agree".into())
    }

    /// Waits until a server other than `former` is the primary, and reports that role itself. Returns its index.
    pub fn wait_for_promotion(&self, former: usize) -> Result<usize, Failure> {
        let mut primary = former;
        wait_until("a fail-over", || {
            primary = self.primary().unwrap_or(former);
            Ok(primary != former && self.replication_info_contains(primary, "role:master")?)
        })?;
        Ok(primary)
    }

    /// Makes `server` a replica of `primary`, as the Sentinels would after about ten seconds. If they have promoted
    /// `server` again, the roles are swapped.
    pub fn demote(&self, server: usize, primary: usize) -> Result<(), Failure> {
        let has_changed = self.primary().is_ok_and(|now| now == server);
        let (server, primary) = if has_changed { (primary, server) } else { (server, primary) };
        let port = self.servers[primary].endpoint.port.to_string();
        Redis::send(self.servers[server].endpoint.address(), &["REPLICAOF", "127.0.0.1", &port])?;
        wait_until("the replica's copy", || self.replication_info_contains(server, "master_link_status:up"))
    }

    fn replication_info_contains(&self, server: usize, what: &str) -> Result<bool, Failure> {
        let address = self.servers[server].endpoint.address();
        Ok(Redis::send(address, &["INFO", "replication"])?.contains(what))
    }
}

pub(super) fn wait_until(
    what: &str,
    mut condition: impl FnMut() -> Result<bool, Failure>,
) -> Result<(), Failure> {
    let started = Instant::now();
    while !condition()? {
        if started.elapsed() > SERVER_TIMEOUT {
            return Err(format!("waited in vain for {what}").into());
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}
