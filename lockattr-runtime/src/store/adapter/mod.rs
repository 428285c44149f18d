//! Runs the rules on storage that offers only compare-and-swap.

pub(crate) mod cas;
pub(crate) mod cells;
pub(crate) mod collector;
pub(crate) mod combine;
pub(crate) mod dispatched;
mod key_mutexes;
mod lanes;
#[cfg(test)]
mod tests;
pub(crate) mod waitlist;
