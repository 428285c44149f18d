//! What the CLI shares with the library. Not part of the public API.

#[cfg(feature = "serde")]
pub use crate::lease::view::*;
#[cfg(feature = "cron")]
pub use crate::{lock::JobTimeouts, schedule::parse_duration};
