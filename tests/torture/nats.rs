//! A NATS cluster of three, and the faults that are injected into it.

use std::time::Duration;

use crate::Failure;
use crate::fixture::disturb_network;
use crate::nemesis::Nemesis;
use crate::proxy::Proxy;
use crate::random::Random;
use crate::servers::Server;
use crate::servers::nats::{Nats, NatsCluster};

pub(crate) struct ProxiedCluster {
    pub(crate) cluster: NatsCluster,
    /// One for the clients of each node.
    proxies: Vec<Proxy>,
}

impl ProxiedCluster {
    pub(crate) fn start(nemesis: Nemesis) -> Result<Self, Failure> {
        // The replicas of the oldest supported version do not survive this fault.
        let server = if nemesis == Nemesis::RollingRestart { Nats::newest() } else { Nats::default() };
        let cluster = NatsCluster::start_with(&server)?;
        let proxies = cluster
            .nodes
            .iter()
            .map(|node| Proxy::start(node.endpoint.address()))
            .collect::<Result<_, _>>()?;
        Ok(Self { cluster, proxies })
    }

    pub(crate) fn proxied_url(&self) -> String {
        NatsCluster::url_at(self.proxies.iter().map(|proxy| proxy.address))
    }

    /// A leader stays away until its successor has granted locks for a lease or two. Returns once the cluster has recovered.
    pub(crate) fn inject_fault(
        &mut self,
        nemesis: Nemesis,
        random: &mut Random,
        ttl: Duration,
    ) -> Result<(), Failure> {
        if nemesis.needs_proxy() {
            disturb_network(&self.proxies, nemesis, random, ttl);
            return Ok(());
        }

        let cluster = &mut self.cluster;
        let leader = cluster.leader()?;
        let absence = random.fraction_of(ttl, 120..200);
        let replace_leader =
            |cluster: &NatsCluster| cluster.wait_for_successor(leader).map(|()| std::thread::sleep(absence));

        match nemesis {
            Nemesis::ServerPause => {
                cluster.nodes[leader].pause()?;
                replace_leader(cluster)?;
                cluster.nodes[leader].resume()?;
            }
            Nemesis::ServerRestart => {
                cluster.nodes[leader].kill()?;
                replace_leader(cluster)?;
                cluster.nodes[leader].restart()?;
            }
            Nemesis::Partition => {
                cluster.isolate(Some(leader));
                replace_leader(cluster)?;
                cluster.isolate(None);
            }
            Nemesis::ClusterRestart => {
                cluster.nodes.iter_mut().try_for_each(Server::kill)?;
                cluster.nodes.iter_mut().try_for_each(Server::restart)?;
            }
            Nemesis::RollingRestart => {
                for node in 0..cluster.nodes.len() {
                    cluster.nodes[node].terminate()?;
                    std::thread::sleep(absence);
                    cluster.nodes[node].restart()?;
                    // Each replica also gets to lead after its restart.
                    cluster.step_down()?;
                    cluster.leader()?;
                }
            }
            _ => return Err(format!("{} is no fault of a cluster", nemesis.name()).into()),
        }

        cluster.leader().map(drop)
    }
}
