//! Three NATS servers with the bucket `locks` on all of them. Each route between two of them passes a proxy.

use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::{Nats, create_replicated_bucket, request};
use crate::sentinel::wait_until;
use crate::{Failure, Server, free_port, proxy};

const SIZE: usize = 3;

pub struct NatsCluster {
    pub nodes: Vec<Server>,
    /// The node that is cut off from the others. The proxies end when this is dropped.
    isolated: watch::Sender<Option<usize>>,
}

impl NatsCluster {
    pub fn start() -> Result<Self, Failure> {
        Self::start_with(&Nats::default())
    }

    pub fn start_with(server: &Nats) -> Result<Self, Failure> {
        let ports = (0..SIZE).map(|_| free_port()).collect::<Result<Vec<u16>, _>>()?;
        let isolated = watch::Sender::new(None);
        let routes = start_proxies(&ports, isolated.subscribe())?;
        // Servers would otherwise tell each other their own ports, and so bypass the proxies.
        let closed_port = free_port()?;
        let start = |node: usize| {
            let routes: Vec<String> =
                routes[node].iter().map(|route| format!("\"nats://{route}\"")).collect();
            let settings = format!(
                "server_name: n{node}\ncluster {{\nname: locks\nlisten: 127.0.0.1:{}\nadvertise: \"127.0.0.1:{closed_port}\"\n\
                 no_advertise: true\nroutes: [{}]\n}}",
                ports[node],
                routes.join(", ")
            );
            Server::start(Nats { settings, ..server.clone() })
        };
        let cluster = Self { nodes: (0..SIZE).map(start).collect::<Result<_, _>>()?, isolated };
        create_replicated_bucket(cluster.nodes[0].endpoint.address(), "locks")?;
        cluster.leader()?;
        Ok(cluster)
    }

    /// The URL of the bucket, through these servers or proxies.
    pub fn url_at(addresses: impl Iterator<Item = SocketAddr>) -> String {
        let addresses: Vec<String> = addresses.map(|address| address.to_string()).collect();
        format!("nats://{}/locks?allow_old_cluster=true", addresses.join(","))
    }

    pub fn url(&self) -> String {
        Self::url_at(self.nodes.iter().map(|node| node.endpoint.address()))
    }

    /// Waits until every node knows the bucket's leader and all replicas are current, and returns that leader.
    pub fn leader(&self) -> Result<usize, Failure> {
        let mut leader = None;
        wait_until("the bucket's replicas", || {
            let is_current = |info: &String| info.matches(r#""current":true"#).count() == SIZE - 1;
            let leaders: Vec<Option<usize>> =
                (0..SIZE).map(|node| leader_in(&self.info(node).filter(is_current)?)).collect();
            leader = leaders[0].filter(|_| leaders.iter().all(|other| *other == leaders[0]));
            Ok(leader.is_some())
        })?;
        Ok(leader.unwrap_or_default())
    }

    /// Waits until the other nodes have elected a successor of `former`.
    pub fn wait_for_successor(&self, former: usize) -> Result<(), Failure> {
        wait_until("an election", || {
            Ok(self
                .info((former + 1) % SIZE)
                .and_then(|info| leader_in(&info))
                .is_some_and(|leader| leader != former))
        })
    }

    /// Makes the bucket's leader hand over to another replica.
    pub fn step_down(&self) -> Result<(), Failure> {
        let leader = self.nodes[self.leader()?].endpoint.address();
        request(leader, "$JS.API.STREAM.LEADER.STEPDOWN.KV_locks", "", "").map(drop)
    }

    fn info(&self, node: usize) -> Option<String> {
        request(self.nodes[node].endpoint.address(), "$JS.API.STREAM.INFO.KV_locks", "", "").ok()
    }

    /// Silently stops all traffic between `node` and the others, while clients still reach it. `None` ends that.
    pub fn isolate(&self, node: Option<usize>) {
        self.isolated.send_replace(node);
    }
}

fn leader_in(info: &str) -> Option<usize> {
    info.split_once(r#""leader":"n"#)?.1.get(..1)?.parse().ok()
}

/// Returns, for each node, the addresses at which it reaches every node's route port.
fn start_proxies(
    ports: &[u16],
    mut isolated: watch::Receiver<Option<usize>>,
) -> Result<Vec<Vec<SocketAddr>>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut routes = vec![Vec::new(); SIZE];
    for (from, routes) in routes.iter_mut().enumerate() {
        for (to, port) in ports.iter().enumerate() {
            let upstream = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
            let isolated = isolated.clone();
            let forward = move |client, server| forward([from, to], client, server, isolated);
            routes.push(if from == to {
                upstream
            } else {
                runtime.block_on(proxy::start(upstream, forward))?
            });
        }
    }
    std::thread::spawn(move || runtime.block_on(async move { isolated.wait_for(|_| false).await.is_ok() }));
    Ok(routes)
}

async fn forward(
    ends: [usize; 2],
    mut client: TcpStream,
    mut server: TcpStream,
    mut isolated: watch::Receiver<Option<usize>>,
) {
    let is_cut = |isolated: &Option<usize>| isolated.is_some_and(|node| ends.contains(&node));
    tokio::select! {
        biased;
        _ = isolated.wait_for(is_cut) => {}
        _ = copy_bidirectional(&mut client, &mut server) => return,
    }
    // The connection stays open and silent until the partition ends.
    isolated.wait_for(|isolated| !is_cut(isolated)).await.ok();
}
