//! Simulations and model checks of the whole library. They need neither a server nor the real clock.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "only the library's own IDs must survive a fork")]

mod model;
mod rng;
mod simulation;
