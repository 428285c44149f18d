//! A Redis Cluster.

use std::net::SocketAddr;

use super::redis::{NO_GRACE, Redis};
use super::sentinel::wait_until;
use super::{Failure, Server, free_port};

/// The number of hash slots of a cluster.
const SLOTS: usize = 16_384;

/// Primaries that share the slots, optionally with one replica each.
pub struct Cluster {
    pub nodes: Vec<Server>,
    primaries: usize,
}

/// A node that belongs to no cluster yet.
pub fn node() -> Result<Redis, Failure> {
    let port = free_port()?.to_string();
    let node = Redis::with(&["--cluster-enabled", "yes", "--cluster-port", &port]);
    Ok(node.args(&["--cluster-node-timeout", "1000", "--appendonly", "yes"]))
}

/// Sends a command, and turns an error reply into `Err`.
pub fn send_checked(node: SocketAddr, command: &str) -> Result<String, Failure> {
    let reply = Redis::send(node, &command.split(' ').collect::<Vec<_>>())?;
    if reply.starts_with('-') { Err(format!("{command}: {reply}").into()) } else { Ok(reply) }
}

/// Forms a cluster from new nodes. The first `primaries` of them share the slots, and the rest are replicas.
pub fn join(nodes: &[SocketAddr], primaries: usize) -> Result<(), Failure> {
    for (number, node) in nodes.iter().enumerate() {
        send_checked(*node, &format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1))?;
        if number < primaries {
            let (from, to) = (SLOTS * number / primaries, SLOTS * (number + 1) / primaries - 1);
            send_checked(*node, &format!("CLUSTER ADDSLOTSRANGE {from} {to}"))?;
        }

        let bus = send_checked(*node, "CONFIG GET cluster-port")?;
        let bus = bus.trim_end().rsplit("\r\n").next().unwrap_or_default().to_owned();
        for known in &nodes[..number] {
            send_checked(*known, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port()))?;
        }
    }

    let all = |what: &str| {
        wait_until(what, || {
            let knows =
                |node: &SocketAddr| send_checked(*node, "CLUSTER INFO").is_ok_and(|info| info.contains(what));
            Ok(nodes.iter().all(knows))
        })
    };
    all(&format!("cluster_known_nodes:{}\r\n", nodes.len()))?;

    for (number, replica) in nodes.iter().enumerate().skip(primaries) {
        let id = send_checked(nodes[number - primaries], "CLUSTER MYID")?;
        let id = id.lines().nth(1).unwrap_or_default().to_owned();
        wait_until("the replica's primary", || {
            Ok(send_checked(*replica, &format!("CLUSTER REPLICATE {id}")).is_ok())
        })?;
        wait_until("the replica's copy", || {
            Ok(send_checked(*replica, "INFO replication")?.contains("master_link_status:up"))
        })?;
    }

    all("cluster_state:ok")
}

impl Cluster {
    /// Starts this many primaries, each with a replica if `replicas` is set.
    pub fn start(primaries: usize, replicas: bool) -> Result<Self, Failure> {
        let all = if replicas { 2 * primaries } else { primaries };
        let nodes = (0..all).map(|_| Server::start(node()?)).collect::<Result<Vec<_>, _>>()?;
        let cluster = Self { nodes, primaries };
        join(&cluster.addresses(), primaries)?;
        Ok(cluster)
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.endpoint.address()).collect()
    }

    /// The URL with all nodes.
    pub fn url(&self) -> String {
        let addresses: Vec<_> = self.addresses().iter().map(ToString::to_string).collect();
        format!("redis+cluster://{}{NO_GRACE}", addresses.join(","))
    }

    /// The index of one of the primaries.
    pub fn primary(&self) -> Result<usize, Failure> {
        let is_primary = |node: &Server| {
            let info = Redis::send(node.endpoint.address(), &["INFO", "replication"]);
            info.is_ok_and(|info| info.contains("role:master"))
        };
        self.nodes.iter().position(is_primary).ok_or_else(|| "the cluster has no primary".into())
    }

    /// Waits until the replica of the node `former` is promoted, and returns its index.
    pub fn wait_for_promotion(&self, former: usize) -> Result<usize, Failure> {
        let other = (former + self.primaries) % self.nodes.len();
        wait_until("a fail-over", || {
            let info = Redis::send(self.nodes[other].endpoint.address(), &["INFO", "replication"])?;
            Ok(info.contains("role:master"))
        })?;
        // Wait for the other nodes to learn of it.
        wait_until("the cluster", || {
            let knows = |node: &Server| {
                let info = Redis::send(node.endpoint.address(), &["CLUSTER", "INFO"]);
                // The former primary does not respond.
                info.is_ok_and(|info| info.contains("cluster_state:ok"))
            };
            let others = self.nodes.iter().enumerate().filter(|(number, _)| *number != former);
            Ok(others.into_iter().all(|(_, node)| knows(node)))
        })?;
        Ok(other)
    }

    /// Waits until a former primary has synchronized with its replacement.
    pub fn wait_for_resync(&self, former: usize) -> Result<(), Failure> {
        wait_until("the replica's copy", || {
            let info = Redis::send(self.nodes[former].endpoint.address(), &["INFO", "replication"])?;
            Ok(info.contains("master_link_status:up"))
        })
    }
}
