//! The state transitions of a lock record. No I/O.

pub(crate) mod clock;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod ops;
pub(crate) mod queue;
#[cfg(feature = "kubernetes-core")]
pub(crate) mod server_clock;
pub(crate) mod view;
