//! A locker's tables and decisions. No I/O.

pub(crate) mod contention;
pub(crate) mod exit_delay;
pub(crate) mod handoff_budget;
pub(crate) mod holders;
pub(crate) mod limiter;
pub(crate) mod queue;
pub(crate) mod recovered;
pub(crate) mod release_limiter;
pub(crate) mod retry;
pub(crate) mod settling_waiters;
pub(crate) mod table;
