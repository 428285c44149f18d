//! The state transitions of a lock record. No I/O.

pub(crate) mod clock;
pub(crate) mod group;
mod last_run;
pub(crate) mod ops;
pub(crate) mod queue;
pub(crate) mod record_data;
pub(crate) mod server_clock;
pub(crate) mod view;
