//! The configured addresses and topology of a store.
//!
//! Invariant: an endpoint holds no connection, so a forked process may drop it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use redis::io::tcp::{TcpSettings, socket2::TcpKeepalive};
use redis::{Client, ConnectionAddr, ConnectionInfo, ProtocolVersion};

use super::address::{join_for_display, url_host_list, with_host_and_port};
use super::sentinel::Sentinels;
use super::slots::Address;
use crate::store::backend::redis::connection::transport::config::Config;
use crate::store::backend::redis::connection::transport::dial::Dialer;
use crate::store::backend::redis::connection::transport::discovery::ServerDiscovery;
use crate::store::backend::redis::connection::transport::node::Node;

#[derive(Clone)]
pub(crate) struct Endpoint {
    /// The credentials, database, TLS and TCP settings for every connection. With Sentinel or Cluster, the address in
    /// them is replaced by that of the discovered server.
    settings: ConnectionInfo,
    pub(crate) topology: Topology,
}

#[derive(Clone)]
pub(crate) enum Topology {
    /// One server, at the address in `Endpoint::settings`.
    Single,
    /// The server that these Sentinels currently report as the primary.
    Sentinel(Arc<Sentinels>),
    /// The cluster that these seed nodes belong to.
    Cluster(Vec<ConnectionAddr>),
}

/// Finds a single server, which has no failover.
pub(crate) struct FixedAddressDiscovery;

impl ServerDiscovery for FixedAddressDiscovery {}

impl Endpoint {
    /// An endpoint for the single server that `client` points to.
    pub(crate) fn single_server(client: &Client) -> Self {
        let info = client.get_connection_info().clone();
        let settings =
            info.redis_settings().clone().set_protocol(ProtocolVersion::RESP3).set_skip_set_lib_name();
        let tcp = with_nodelay_and_keepalive(info.tcp_settings().clone());
        Self { settings: info.set_redis_settings(settings).set_tcp_settings(tcp), topology: Topology::Single }
    }

    /// An endpoint for the primary that `sentinels` report. All settings except the address come from `client`.
    pub(crate) fn sentinel(client: &Client, sentinels: Sentinels) -> Self {
        Self { topology: Topology::Sentinel(Arc::new(sentinels)), ..Self::single_server(client) }
    }

    /// An endpoint for the cluster whose seed nodes are `client` and `others`. All settings except the addresses come
    /// from `client`.
    pub(crate) fn cluster(client: &Client, others: &[Client]) -> Self {
        let nodes = [client].into_iter().chain(others).map(|node| node.get_connection_info().addr().clone());
        Self { topology: Topology::Cluster(nodes.collect()), ..Self::single_server(client) }
    }

    /// The server at this address, with the same settings.
    pub(super) fn with_address(&self, (host, port): &Address) -> Self {
        let address = with_host_and_port(self.settings.addr(), host.to_string(), *port);
        Self { settings: self.settings.clone().set_addr(address), topology: Topology::Single }
    }

    /// Creates a `Node` with this endpoint's settings, which gets its server's address from `discovery`. It does not
    /// connect yet.
    pub(crate) fn new_node(&self, discovery: Arc<dyn ServerDiscovery>, config: &Config) -> Arc<Node> {
        let (name, settings) = (self.to_string(), self.settings().clone());
        Node::new(
            Dialer {
                display_name: name,
                settings,
                discovery,
                credentials_provider: config.credentials_provider.clone(),
                tls_files: config.tls_files.clone(),
                is_sharded: Arc::default(),
            },
            config,
        )
    }

    pub(crate) fn settings(&self) -> &ConnectionInfo {
        &self.settings
    }

    pub(crate) fn sentinels(&self) -> Option<&Arc<Sentinels>> {
        match &self.topology {
            Topology::Sentinel(sentinels) => Some(sentinels),
            _ => None,
        }
    }

    /// The effective URL, without credentials or options.
    pub(crate) fn url_without_credentials(&self) -> String {
        let (address, database) = (self.settings.addr(), self.settings.redis_settings().db());
        let scheme = if matches!(address, ConnectionAddr::TcpTls { .. }) { "rediss" } else { "redis" };
        match &self.topology {
            Topology::Single if matches!(address, ConnectionAddr::Unix(_)) => {
                format!("redis+unix://{address}?db={database}")
            }
            Topology::Single => format!("{scheme}://{}/{database}", url_host_list([address])),
            Topology::Sentinel(all) => {
                format!(
                    "{scheme}+sentinel://{}/{}/{database}",
                    url_host_list(all.sentinel_addresses()),
                    all.primary_name
                )
            }
            Topology::Cluster(nodes) => format!("{scheme}+cluster://{}", url_host_list(nodes)),
        }
    }

    pub(crate) fn skips_tls_verification(&self) -> bool {
        matches!(self.settings.addr(), ConnectionAddr::TcpTls { insecure: true, .. })
    }

    /// Whether the server is Amazon `MemoryDB`, whose transaction log does not show in `INFO`.
    pub(crate) fn is_memorydb(&self) -> bool {
        match self.settings.addr() {
            ConnectionAddr::Tcp(host, _) | ConnectionAddr::TcpTls { host, .. } => {
                host.contains(".memorydb.") && host.contains(".amazonaws.com")
            }
            _ => false,
        }
    }
}

/// Enables `TCP_NODELAY`, and keepalive probes and `TCP_USER_TIMEOUT` to detect a dead peer.
fn with_nodelay_and_keepalive(settings: TcpSettings) -> TcpSettings {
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
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.topology {
            Topology::Single => write!(f, "{}", self.settings.addr())?,
            Topology::Sentinel(sentinels) => write!(f, "{sentinels}")?,
            Topology::Cluster(nodes) => return write!(f, "{}", join_for_display(nodes)),
        }
        write!(f, ", database {}", self.settings.redis_settings().db())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memorydb_is_detected_by_hostname() {
        for (host, is) in [
            ("clustercfg.locks.ab12cd.memorydb.eu-central-1.amazonaws.com", true),
            ("clustercfg.locks.ab12cd.euc1.cache.amazonaws.com", false),
            ("memorydb.example.org", false),
        ] {
            let client = Client::open(format!("redis://{host}:6379")).unwrap();
            assert_eq!(Endpoint::single_server(&client).is_memorydb(), is, "{host}");
            assert_eq!(Endpoint::cluster(&client, &[]).is_memorydb(), is, "{host}");
        }
    }
}
