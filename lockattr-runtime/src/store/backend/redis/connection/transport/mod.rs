//! The connection to one server: reconnection, batching, replica acknowledgements and per-runtime connections.
//!
//! It reaches the layers above only through two traits, neither of which a request calls: `Discovery` finds the
//! server, and `Watcher` acts for waiters that cannot.

mod batch;
mod batch_queue;
pub(crate) mod config;
pub(super) mod connect_error;
pub(super) mod dial;
pub(super) mod discovery;
mod eviction;
pub(crate) mod info;
pub(crate) mod link;
pub(crate) mod node;
pub(crate) mod per_runtime;
mod replicas;
pub(crate) mod request;
pub(super) mod staggered;
pub(crate) mod tls;
pub(crate) mod waiters;
mod watchdog;
mod worker;
