//! Runs the rules on storage that offers only compare-and-swap.

#[cfg_attr(
    not(all(feature = "mongodb-core", feature = "mysql", feature = "postgres", feature = "redis")),
    allow(dead_code, reason = "each store uses its part")
)]
pub(crate) mod cas;
pub(crate) mod cells;
#[cfg_attr(
    not(any(feature = "mongodb-core", feature = "mysql", feature = "postgres")),
    allow(dead_code, reason = "each store uses its part")
)]
pub(crate) mod waitlist;
