//! The lease durations that a store supports.

use std::time::Duration;

/// The range of lease durations that a store supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TtlRange {
    /// The minimum TTL. A shorter one is rejected.
    pub min: Duration,
    /// The maximum TTL. A longer one is clamped.
    pub max: Duration,
}

impl TtlRange {
    /// Creates an inclusive range.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max }
    }
}

impl Default for TtlRange {
    /// 100 milliseconds to 24 hours, which is also the most that the core allows.
    fn default() -> Self {
        Self::new(Duration::from_millis(100), Duration::from_hours(24))
    }
}
