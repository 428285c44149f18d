//! The connection to one server: reconnection, batching and replica acknowledgements.
//!
//! It reaches the layers above only through two traits, neither of which a request calls: `ServerDiscovery` finds the server,
//! and `UnclaimedGrantReleaser` releases what was granted to a waiter that has gone.

mod batch;
pub(crate) mod batch_queue;
mod checks;
pub(crate) mod config;
pub(super) mod connect_error;
pub(super) mod dial;
pub(super) mod discovery;
mod eviction;
pub(crate) mod info;
pub(crate) mod link;
pub(crate) mod marker;
pub(crate) mod node;
mod replicas;
pub(crate) mod request;
pub(super) mod staggered;
pub(crate) mod tls;
mod watchdog;
