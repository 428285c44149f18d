//! A locker's tables and decisions. No I/O.

pub(crate) mod budget;
pub(crate) mod contention;
pub(crate) mod flow;
pub(crate) mod queue;
pub(crate) mod retry;
pub(crate) mod table;
