//! The state transitions of a lock record. No I/O.

pub(crate) mod clock;
pub(crate) mod entry;
pub(crate) mod group;
pub(crate) mod ops;
pub(crate) mod queue;
pub(crate) mod view;
