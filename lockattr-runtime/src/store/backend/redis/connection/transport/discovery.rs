//! What the transport needs to know from a topology.

use std::future::ready;

use redis::ConnectionAddr;

use super::connect_error::ConnectError;
use super::info::ServerInfo;
use super::link::Link;
use crate::rt::future::BoxFuture;

/// A new link and what its server reports, or why connecting failed.
pub(crate) type OpenResult = Result<(Link, ServerInfo), ConnectError>;

/// Finds a node's server, and detects failovers. The defaults describe a server at a fixed address.
pub(crate) trait Discovery: Send + Sync {
    /// The addresses to try for a new link.
    fn addresses<'a>(
        &'a self,
        configured: &'a ConnectionAddr,
    ) -> BoxFuture<'a, Result<Vec<ConnectionAddr>, ConnectError>> {
        Box::pin(ready(Ok(vec![configured.clone()])))
    }

    /// Other names that the certificate of the server at an announced IP address may have.
    fn tls_names(&self, _address: &ConnectionAddr) -> Vec<String> {
        Vec::new()
    }

    /// Checks the outcome of connecting to one of these addresses. After an error, the next one is tried.
    fn verify<'a>(&'a self, _address: &'a ConnectionAddr, opened: OpenResult) -> BoxFuture<'a, OpenResult> {
        Box::pin(ready(opened))
    }

    /// Whether another server has taken over from one that is silent or rejects writes.
    fn has_moved<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }

    /// Whether another server has taken over from one that looks healthy, which takes stronger evidence.
    fn is_replaced<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(ready(false))
    }

    /// Whether any node of a cluster will do, because it only serves the slot map and notifications.
    fn is_seed(&self) -> bool {
        false
    }
}
