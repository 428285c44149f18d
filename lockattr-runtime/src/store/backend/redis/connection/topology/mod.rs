//! Which server has a key: a single server, the primary that Sentinels name, or a node of a Redis Cluster.

mod address;
pub(super) mod cluster;
pub(crate) mod endpoint;
pub(crate) mod sentinel;
pub(super) mod slots;
