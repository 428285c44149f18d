//! What the transport needs to know from a topology.

use std::future::ready;

use redis::ConnectionAddr;

use super::connect_error::ConnectError;
use super::info::ServerInfo;
use super::link::NodeConnection;
use crate::rt::future::BoxFuture;

/// A new connection with its server's `INFO`, or the reason why connecting failed.
pub(crate) type ConnectResult = Result<(NodeConnection, ServerInfo), ConnectError>;

/// Finds a node's server, and detects failovers. The defaults describe a server at a fixed address.
pub(crate) trait ServerDiscovery: Send + Sync {
    /// The addresses to try for a new connection.
    fn candidate_addresses<'a>(
        &'a self,
        configured: &'a ConnectionAddr,
    ) -> BoxFuture<'a, Result<Vec<ConnectionAddr>, ConnectError>> {
        Box::pin(ready(Ok(vec![configured.clone()])))
    }

    /// The hostnames to verify the server's certificate against, if the server is addressed by an IP address that its
    /// certificate does not cover.
    fn fallback_tls_hostnames(&self, _address: &ConnectionAddr) -> Vec<String> {
        Vec::new()
    }

    /// Checks the result of connecting to one of the candidate addresses. If this returns an error, the next address is
    /// tried.
    fn validate_new_connection<'a>(
        &'a self,
        _address: &'a ConnectionAddr,
        opened: ConnectResult,
    ) -> BoxFuture<'a, ConnectResult> {
        Box::pin(ready(opened))
    }

    /// Whether a failover has replaced the server at this address, which has stopped responding or rejects writes.
    fn is_failing_server_replaced<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }

    /// Whether a failover has replaced the server at this address, although it still looks healthy. This needs stronger
    /// evidence than for a failing server, such as a majority of the Sentinels.
    fn is_healthy_server_replaced<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }

    fn is_sentinel(&self) -> bool {
        false
    }

    fn is_cluster_primary(&self) -> bool {
        false
    }

    /// Whether this is a cluster's seed connection. It may lead to any node, even a replica, because it is only used
    /// for the slot map and for notifications.
    fn accepts_any_cluster_node(&self) -> bool {
        false
    }
}
