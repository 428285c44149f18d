//! A Redis Cluster.

use std::net::SocketAddr;

use super::redis::Redis;
use super::sentinel::until;
use super::{Failure, Server, free_port};

/// The number of hash slots of a cluster.
const SLOTS: usize = 16_384;

/// Primaries that share the slots, optionally with one replica each.
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Server>,
    primaries: usize,
}

/// A node that belongs to no cluster yet.
pub(crate) fn node() -> Result<Redis, Failure> {
    let port = free_port()?.to_string();
    let node = Redis::with(&["--cluster-enabled", "yes", "--cluster-port", &port]);
    Ok(node.and(&["--cluster-node-timeout", "1000", "--appendonly", "yes"]))
}

/// Sends a command, and turns an error reply into `Err`.
pub(crate) fn ask(node: SocketAddr, command: &str) -> Result<String, Failure> {
    let reply = Redis::ask(node, &command.split(' ').collect::<Vec<_>>())?;
    if reply.starts_with('-') { Err(format!("{command}: {reply}").into()) } else { Ok(reply) }
}

/// Forms a cluster from new nodes. The first `primaries` of them share the slots, and the rest are replicas.
pub(crate) fn join(nodes: &[SocketAddr], primaries: usize) -> Result<(), Failure> {
    for (number, node) in nodes.iter().enumerate() {
        ask(*node, &format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1))?;
        if number < primaries {
            let (from, to) = (SLOTS * number / primaries, SLOTS * (number + 1) / primaries - 1);
            ask(*node, &format!("CLUSTER ADDSLOTSRANGE {from} {to}"))?;
        }
        let bus = ask(*node, "CONFIG GET cluster-port")?;
        let bus = bus.trim_end().rsplit("\r\n").next().unwrap_or_default().to_owned();
        for known in &nodes[..number] {
            ask(*known, &format!("CLUSTER MEET 127.0.0.1 {} {bus}", node.port()))?;
        }
    }
    let all = |what: &str| {
        until(what, || {
            let knows = |node: &SocketAddr| ask(*node, "CLUSTER INFO").is_ok_and(|info| info.contains(what));
            Ok(nodes.iter().all(knows))
        })
    };
    all(&format!("cluster_known_nodes:{}\r\n", nodes.len()))?;
    for (number, replica) in nodes.iter().enumerate().skip(primaries) {
        let id = ask(nodes[number - primaries], "CLUSTER MYID")?;
        let id = id.lines().nth(1).unwrap_or_default().to_owned();
        until("the replica's primary", || Ok(ask(*replica, &format!("CLUSTER REPLICATE {id}")).is_ok()))?;
        until("the replica's copy", || {
            Ok(ask(*replica, "INFO replication")?.contains("master_link_status:up"))
        })?;
    }
    all("cluster_state:ok")
}

impl Cluster {
    /// Starts this many primaries, each with a replica if `replicas` is set.
    pub(crate) fn start(primaries: usize, replicas: bool) -> Result<Self, Failure> {
        let all = if replicas { 2 * primaries } else { primaries };
        let nodes = (0..all).map(|_| Server::start(node()?)).collect::<Result<Vec<_>, _>>()?;
        let cluster = Self { nodes, primaries };
        join(&cluster.addresses(), primaries)?;
        Ok(cluster)
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.place.address()).collect()
    }

    /// The URL with all nodes.
    pub(crate) fn url(&self) -> String {
        let addresses: Vec<_> = self.addresses().iter().map(ToString::to_string).collect();
        format!("redis+cluster://{}", addresses.join(","))
    }

    /// The index of one of the primaries.
    pub(crate) fn primary(&self) -> Result<usize, Failure> {
        let is_primary = |node: &Server| {
            let info = Redis::ask(node.place.address(), &["INFO", "replication"]);
            info.is_ok_and(|info| info.contains("role:master"))
        };
        self.nodes.iter().position(is_primary).ok_or_else(|| "the cluster has no primary".into())
    }

    /// Waits until the replica of the node `former` is promoted, and returns its index.
    pub(crate) fn promoted(&self, former: usize) -> Result<usize, Failure> {
        let other = (former + self.primaries) % self.nodes.len();
        until("a fail-over", || {
            let info = Redis::ask(self.nodes[other].place.address(), &["INFO", "replication"])?;
            Ok(info.contains("role:master"))
        })?;
        // Wait for the other nodes to learn of it.
        until("the cluster", || {
            let knows = |node: &Server| {
                let info = Redis::ask(node.place.address(), &["CLUSTER", "INFO"]);
                // The former primary does not respond.
                info.is_ok_and(|info| info.contains("cluster_state:ok"))
            };
            let others = self.nodes.iter().enumerate().filter(|(number, _)| *number != former);
            Ok(others.into_iter().all(|(_, node)| knows(node)))
        })?;
        Ok(other)
    }

    /// Waits until a former primary has synchronized with its replacement.
    pub(crate) fn follows(&self, former: usize) -> Result<(), Failure> {
        until("the replica's copy", || {
            let info = Redis::ask(self.nodes[former].place.address(), &["INFO", "replication"])?;
            Ok(info.contains("master_link_status:up"))
        })
    }
}
