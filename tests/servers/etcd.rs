//! etcd: one member, or several that form a cluster.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::{Failure, Place, Program, found, free_port};

/// An etcd member. It serves clients on the port of its [`Endpoint`].
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    name: String,
    /// The port on which the other members reach it.
    peers: u16,
    /// The value of `--initial-cluster`: all members with their peer addresses.
    cluster: String,
    arguments: Vec<String>,
    is_secure: bool,
}

impl Etcd {
    /// A cluster of one member.
    pub(crate) fn alone() -> Result<Self, Failure> {
        Ok(Self::cluster(1)?.remove(0))
    }

    /// The members of one cluster. They serve requests only while a majority runs.
    pub(crate) fn cluster(members: usize) -> Result<Vec<Self>, Failure> {
        let peers = (0..members).map(|_| free_port()).collect::<Result<Vec<_>, _>>()?;
        let all = peers.iter().enumerate().map(|(member, port)| format!("m{member}={}", http(*port)));
        let cluster = all.collect::<Vec<_>>().join(",");
        let member = |(member, peers)| Self {
            name: format!("m{member}"),
            peers,
            cluster: cluster.clone(),
            arguments: Vec::new(),
            is_secure: false,
        };
        Ok(peers.into_iter().enumerate().map(member).collect())
    }

    /// Serves clients over TLS.
    pub(crate) fn secured(mut self, certificate: &str, key: &str) -> Self {
        self.is_secure = true;
        self.and(&["--cert-file", certificate, "--key-file", key])
    }

    /// Adds command-line arguments.
    pub(crate) fn and(mut self, arguments: &[&str]) -> Self {
        self.arguments.extend(arguments.iter().map(ToString::to_string));
        self
    }
}

fn http(port: u16) -> String {
    format!("http://{}:{port}", Ipv4Addr::LOCALHOST)
}

impl Program for Etcd {
    fn command(&self, endpoint: &Place) -> Result<Command, Failure> {
        let mut command = Command::new(found(&programs(), "`etcd-server`")?);
        let (mut clients, peers) = (http(endpoint.port), http(self.peers));
        if self.is_secure {
            clients = clients.replacen("http", "https", 1);
        }
        command.args(["--name", &self.name]).arg("--data-dir").arg(endpoint.directory.join("data"));
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &self.cluster, "--log-level", "error"]);
        command.args(&self.arguments);
        Ok(command)
    }

    /// Any response will do for a member of a larger cluster: it has no leader before the others run.
    fn asks(&self, endpoint: &Place) -> Result<(), Failure> {
        let mut server = TcpStream::connect(endpoint.address())?;
        server.set_read_timeout(Some(Duration::from_secs(5)))?;
        server.write_all(b"GET /health HTTP/1.0\r\n\r\n")?;
        let mut reply = String::new();
        // A TLS server's response is not UTF-8.
        server.read_to_string(&mut reply).ok();
        let is_single = !self.cluster.contains(',') && !self.is_secure;
        if is_single && !reply.contains("\"true\"") { Err(reply.into()) } else { Ok(()) }
    }

    fn url(&self, address: SocketAddr) -> String {
        format!("etcd://{address}")
    }
}

/// The binaries to try: `LOCKATTR_TEST_ETCD`, then `etcd` from the `PATH`.
fn programs() -> Vec<PathBuf> {
    let named = std::env::var_os("LOCKATTR_TEST_ETCD").map(PathBuf::from);
    named.into_iter().chain([PathBuf::from("etcd")]).collect()
}
