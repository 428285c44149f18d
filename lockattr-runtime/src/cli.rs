//! What the CLI shares with the library. Not part of the public API.

#[cfg(feature = "cron")]
pub use crate::schedule::parse_duration;
