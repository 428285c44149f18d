//! A record's values as the CLI prints them, and as `Serialize` writes them.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;

use super::{Holder, LastRun, Mode, Record, RecordState, RunOutcome, Share};

/// All holders of the key. Empty if it is free or only reserved by a minimum hold.
#[must_use]
pub fn holders(state: &RecordState) -> Vec<&Holder> {
    match state {
        RecordState::Held { holder, .. } => vec![holder],
        RecordState::Shared { holders, .. } => holders.iter().map(|holder| &**holder).collect(),
        _ => Vec::new(),
    }
}

/// Like [`holders`], with the token and age of each, if the store reports them.
pub fn holders_with_shares(record: &Record) -> impl Iterator<Item = (&Holder, Option<Share>)> {
    let exclusive = time_since_acquired(&record.state).map(|age| Share::new(record.token, age));
    holders(&record.state)
        .into_iter()
        .enumerate()
        .map(move |(index, holder)| (holder, record.shares.get(index).copied().or(exclusive)))
}

/// How long until the key is free if nothing is renewed.
#[must_use]
pub fn remaining_ttl_or_min_hold(state: &RecordState) -> Option<Duration> {
    match state {
        RecordState::Held { remaining, .. }
        | RecordState::Shared { remaining, .. }
        | RecordState::Kept { remaining } => Some(*remaining),
        RecordState::Free => None,
    }
}

/// How long ago the key was acquired, if known.
#[must_use]
pub fn time_since_acquired(state: &RecordState) -> Option<Duration> {
    match state {
        RecordState::Held { age, .. } => Some(*age),
        _ => None,
    }
}

/// The number of permits, if the key is a semaphore.
#[must_use]
pub fn total_permits(state: &RecordState) -> Option<u32> {
    match state {
        RecordState::Shared { mode: Mode::Permits(permits), .. } => Some(permits.get()),
        _ => None,
    }
}

/// The name of a run's outcome in JSON and in tables.
#[must_use]
pub fn run_outcome_name(run: &LastRun) -> &'static str {
    match run.outcome {
        RunOutcome::Running => "running",
        RunOutcome::Succeeded => "succeeded",
        RunOutcome::Failed => "failed",
        RunOutcome::Expired => "expired",
        RunOutcome::ForceReleased => "force_released",
        RunOutcome::Unknown => "unknown",
    }
}

/// Formats a time as RFC 3339, in UTC and whole seconds.
#[must_use]
pub fn format_timestamp(time: SystemTime) -> String {
    // The time comes from the store, so it may be out of range.
    format!("{:.0}", Timestamp::try_from(time.max(UNIX_EPOCH)).unwrap_or(Timestamp::MAX))
}

/// A duration in milliseconds, with microsecond precision.
#[must_use]
pub fn duration_to_json_millis(time: Duration) -> f64 {
    (time.as_secs_f64() * 1e6).round() / 1e3
}
