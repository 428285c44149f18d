//! Where the server is. This is asked at each new connection.
//!
//! Invariant: the place itself holds no connection, so a forked process may drop it.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use redis::io::tcp::{TcpSettings, socket2::TcpKeepalive};
use redis::{Client, ConnectionAddr, ConnectionInfo, ProtocolVersion};

use super::connection::Connection;
use super::error;
use super::sentinel::Sentinels;
use super::slots::Address;
use crate::store::support::credentials::Credentials;

pub(super) struct Place {
    /// The settings of each connection. Their address may be that of another server.
    settings: ConnectionInfo,
    way: Way,
}

/// How the server is found.
enum Way {
    /// It is the one of the settings.
    Known,
    /// The Sentinels name the primary.
    Watched(Sentinels),
    /// Any node of a cluster will do, of these or of those that are known by now.
    Any(Vec<ConnectionAddr>),
    /// It is the one of the settings for as long as the cluster of this connection has it as a primary.
    Node(Weak<Connection>),
}

impl Place {
    /// The server of `client`.
    pub(super) fn new(client: &Client) -> Self {
        let info = client.get_connection_info().clone();
        let settings =
            info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3).set_skip_set_lib_name();
        let tcp = tcp_settings(info.tcp_settings().clone());
        Self { settings: info.set_redis_settings(settings).set_tcp_settings(tcp), way: Way::Known }
    }

    /// The primary that the Sentinels name. Everything but its address is as in `client`.
    pub(super) fn watched(client: &Client, sentinels: Sentinels) -> Self {
        Self { way: Way::Watched(sentinels), ..Self::new(client) }
    }

    /// The cluster that these nodes belong to. Everything but the addresses is as in the first.
    pub(super) fn cluster(client: &Client, others: &[Client]) -> Self {
        let nodes = [client].into_iter().chain(others).map(|node| node.get_connection_info().addr().clone());
        Self { way: Way::Any(nodes.collect()), ..Self::new(client) }
    }

    /// A node of the cluster that `guide` is connected to.
    pub(super) fn node(guide: &Arc<Connection>, (host, port): &Address) -> Self {
        let settings = &guide.place().settings;
        let address = moved(settings.addr(), host.to_string(), *port);
        Self { settings: settings.clone().set_addr(address), way: Way::Node(Arc::downgrade(guide)) }
    }

    /// The clients for a connection that is made now: the first that can be reached will do. `login` replaces the user and
    /// the password, and `nodes` are those of the cluster that are known.
    pub(super) async fn clients(
        &self,
        login: Option<Credentials>,
        nodes: Vec<Address>,
    ) -> Result<Vec<Client>, String> {
        let kind = self.settings.addr();
        let mut addresses = match &self.way {
            Way::Known | Way::Node(_) => vec![kind.clone()],
            Way::Watched(sentinels) => {
                let (host, port) = sentinels.primary().await?;
                vec![moved(kind, host, port)]
            }
            Way::Any(nodes) => nodes.clone(),
        };
        for (host, port) in nodes {
            let node = moved(kind, host.to_string(), port);
            if !addresses.contains(&node) {
                addresses.push(node);
            }
        }
        let mut settings = self.settings.redis_settings().clone();
        if let Some((user, password)) = login.as_ref().map(Credentials::parts) {
            settings = settings.set_password(password);
            if let Some(user) = user {
                settings = settings.set_username(user);
            }
        }
        let info = self.settings.clone().set_redis_settings(settings);
        let clients = addresses.into_iter().map(|address| Client::open(info.clone().set_addr(address)));
        clients.collect::<Result<_, _>>().map_err(|error| error::of_connecting(&error))
    }

    /// Whether another server than the one with this address has its place now.
    pub(super) async fn has_moved(&self, address: &str) -> bool {
        match &self.way {
            Way::Known | Way::Any(_) => false,
            Way::Watched(sentinels) => {
                sentinels.primary().await.is_ok_and(|(host, port)| format!("{host}:{port}") != address)
            }
            Way::Node(guide) => match guide.upgrade() {
                Some(guide) => guide.has_left(address).await,
                None => false,
            },
        }
    }

    pub(super) fn sentinels(&self) -> Option<&Sentinels> {
        match &self.way {
            Way::Watched(sentinels) => Some(sentinels),
            _ => None,
        }
    }

    /// Whether any node of a cluster will do, because the connection only asks for the others.
    pub(super) fn is_any(&self) -> bool {
        matches!(self.way, Way::Any(_))
    }

    pub(super) fn settings(&self) -> &ConnectionInfo {
        &self.settings
    }

    /// Whether the server is one of Amazon `MemoryDB`, whose log no field of `INFO` shows.
    pub(super) fn is_memorydb(&self) -> bool {
        match self.settings.addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => {
                host.contains(".memorydb.") && host.contains(".amazonaws.com")
            }
            _ => false,
        }
    }
}

/// The same kind of address with another host and port.
fn moved(address: &ConnectionAddr, host: String, port: u16) -> ConnectionAddr {
    match address {
        ConnectionAddr::TcpTls { insecure, tls_params, .. } => {
            ConnectionAddr::TcpTls { host, port, insecure: *insecure, tls_params: tls_params.clone() }
        }
        _ => ConnectionAddr::Tcp(host, port),
    }
}

/// Switches off the delay of small packets. Probes and a time-out for unconfirmed data notice a peer that is
/// gone.
fn tcp_settings(settings: TcpSettings) -> TcpSettings {
    let settings = settings.set_nodelay(true);
    let settings = match settings.keepalive() {
        Some(_) => settings,
        None => settings.set_keepalive(
            TcpKeepalive::new().with_time(Duration::from_secs(15)).with_interval(Duration::from_secs(5)),
        ),
    };
    #[cfg(any(target_os = "android", target_os = "fuchsia", target_os = "linux"))]
    if settings.user_timeout().is_none() {
        return settings.set_user_timeout(Duration::from_secs(15));
    }
    settings
}

/// Address and database, for error messages.
impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.way {
            Way::Known | Way::Node(_) => write!(f, "{}", self.settings.addr())?,
            Way::Watched(sentinels) => write!(f, "{sentinels}")?,
            Way::Any(nodes) => return write!(f, "{}", listed(nodes)),
        }
        write!(f, ", database {}", self.settings.redis_settings().db())
    }
}

/// Several addresses in one text.
pub(super) fn listed<T: ToString>(addresses: impl IntoIterator<Item = T>) -> String {
    addresses.into_iter().map(|address| address.to_string()).collect::<Vec<_>>().join(" and ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memorydb_is_known_by_the_name_of_its_endpoint() {
        for (host, is) in [
            ("clustercfg.locks.ab12cd.memorydb.eu-central-1.amazonaws.com", true),
            ("clustercfg.locks.ab12cd.euc1.cache.amazonaws.com", false),
            ("memorydb.example.org", false),
        ] {
            let client = Client::open(format!("redis://{host}:6379")).unwrap();
            assert_eq!(Place::new(&client).is_memorydb(), is, "{host}");
            assert_eq!(Place::cluster(&client, &[]).is_memorydb(), is, "{host}");
        }
    }
}
