//! Lockers: waiting, renewal, loss and release above any store.
//!
//! The files stand in four groups. Each group uses only itself and those above it, and no files use each other in a
//! circle, so a file can be read without those that build on it. `tests/it/layers.rs` holds that.

// Decisions and lists, without I/O.
mod flow;
mod leases;
mod others;
mod queue;
mod relay;
mod retry;

// What the clones of a locker share, and what goes on in the background.
mod hand_over;
mod hints;
mod owned;
mod shared;
mod throttle;
mod upkeep;

// From a request to a guard.
mod acquire;
mod collect;
mod enter;
mod guard;
mod locker;
mod request;
mod scope;

// What callers use.
mod admin;
mod blocking;
mod builder;
mod self_test;
mod shutdown;
mod taken;
mod unit;

#[cfg(test)]
mod model;
#[cfg(all(test, feature = "testing"))]
mod tests;

pub use blocking::Blocking;
pub use builder::LockBuilder;
pub use guard::Guard;
pub use locker::Locker;
pub(crate) use scope::all as held_by_body;
pub use scope::{Scope, current, holds};
pub use self_test::{Check, CheckOutcome, SelfTest};
#[cfg(feature = "testing")]
pub(crate) use shared::either;
pub use shutdown::shutdown;
pub(crate) use taken::is_taken;
pub use unit::unit;
