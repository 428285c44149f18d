//! etcd: one member, or several that form a cluster.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::{Endpoint, Failure, Program, find_binary, free_port};

/// An etcd member. It serves clients on the port of its [`Endpoint`].
#[derive(Clone, Debug)]
pub struct Etcd {
    name: String,
    /// The port on which it listens for the other members.
    peer_port: u16,
    /// The port on which the other members reach it.
    advertised_port: u16,
    /// The value of `--initial-cluster`: all members with their peer addresses.
    initial_cluster: String,
    arguments: Vec<String>,
    uses_tls: bool,
}

impl Etcd {
    /// A cluster of one member.
    pub fn standalone() -> Result<Self, Failure> {
        Ok(Self::cluster(1)?.remove(0))
    }

    /// The members of one cluster. They serve requests only while a majority runs.
    pub fn cluster(members: usize) -> Result<Vec<Self>, Failure> {
        let ports = (0..members).map(|_| free_port()).collect::<Result<Vec<_>, _>>()?;
        Ok(Self::cluster_behind(&ports, &ports))
    }

    /// Members that listen on `peer_ports`, but reach each other on `advertised_ports`, where proxies can separate them.
    pub fn cluster_behind(peer_ports: &[u16], advertised_ports: &[u16]) -> Vec<Self> {
        let all = advertised_ports
            .iter()
            .enumerate()
            .map(|(member, port)| format!("m{member}={}", http_url(*port)));
        let cluster = all.collect::<Vec<_>>().join(",");
        let member = |member: usize| Self {
            name: format!("m{member}"),
            peer_port: peer_ports[member],
            advertised_port: advertised_ports[member],
            initial_cluster: cluster.clone(),
            arguments: Vec::new(),
            uses_tls: false,
        };
        (0..peer_ports.len()).map(member).collect()
    }

    /// Serves clients over TLS.
    #[must_use]
    pub fn with_tls(mut self, certificate: &str, key: &str) -> Self {
        self.uses_tls = true;
        self.args(&["--cert-file", certificate, "--key-file", key])
    }

    /// Adds command-line arguments.
    #[must_use]
    pub fn args(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }
}

fn http_url(port: u16) -> String {
    format!("http://{}:{port}", Ipv4Addr::LOCALHOST)
}

impl Program for Etcd {
    fn command(&self, endpoint: &Endpoint) -> Result<Command, Failure> {
        let mut command = Command::new(find_binary(&candidate_binaries(), "`etcd-server`")?);
        let (mut clients, peers) = (http_url(endpoint.port), http_url(self.peer_port));
        if self.uses_tls {
            clients = clients.replacen("http", "https", 1);
        }
        command.args(["--name", &self.name]).arg("--data-dir").arg(endpoint.directory.join("data"));
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers]);
        command.args(["--initial-advertise-peer-urls", &http_url(self.advertised_port)]);
        command.args(["--initial-cluster", &self.initial_cluster, "--log-level", "error"]);
        command.args(&self.arguments);
        Ok(command)
    }

    /// Any response will do for a member of a larger cluster: it has no leader before the others run.
    fn check_ready(&self, endpoint: &Endpoint) -> Result<(), Failure> {
        let mut server = TcpStream::connect(endpoint.address())?;
        server.set_read_timeout(Some(Duration::from_secs(5)))?;
        server.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
        let mut reply = String::new();
        // A TLS server's response is not UTF-8.
        server.read_to_string(&mut reply).ok();
        let is_single = !self.initial_cluster.contains(',') && !self.uses_tls;
        if is_single && !reply.contains("\"true\"") { Err(reply.into()) } else { Ok(()) }
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("etcd://{address}")
    }
}

/// The binaries to try: `LOCKATTR_TEST_ETCD`, then `etcd` from the `PATH`.
fn candidate_binaries() -> Vec<PathBuf> {
    let named = std::env::var_os("LOCKATTR_TEST_ETCD").map(PathBuf::from);
    named.into_iter().chain([PathBuf::from("etcd")]).collect()
}

/// How many Raft proposals the member has committed.
pub fn raft_writes(member: SocketAddr) -> Result<u64, Failure> {
    metric(member, "etcd_server_proposals_committed_total")
}

/// Reads one of the member's metrics that has no labels.
pub fn metric(member: SocketAddr, name: &str) -> Result<u64, Failure> {
    let mut stream = TcpStream::connect(member)?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    super::number_after(&std::io::read_to_string(stream)?, &format!("{name} "))
}
