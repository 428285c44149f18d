//! What the CLI shares with the library. Not part of the public API.

#[cfg(feature = "serde")]
pub use crate::lease::view::{
    duration_to_json_millis, format_timestamp, holders, holders_with_shares, remaining_ttl_or_min_hold,
    run_outcome_name, time_since_acquired, total_permits,
};
#[cfg(feature = "cron")]
pub use crate::{lock::JobTimeouts, schedule::parse_duration};
