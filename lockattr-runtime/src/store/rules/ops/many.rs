//! The rules for acquiring and releasing several keys atomically.

use std::time::Duration;

use super::{Acquire, Release, WatchEvent, step};
use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, Lease, Mode, Released};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::group;
use crate::store::rules::record_data::RecordData;

/// Acquires all keys or none. `records[i]` is the record of `leases[i]`.
pub(crate) fn acquire_many(
    records: &mut [RecordData],
    leases: &[Lease],
    at: ClockReading,
) -> Result<(AcquiredMany, Vec<WatchEvent>), StoreError> {
    // If the clock went back, store the clamped expiry even when the key is held. Otherwise every attempt would restart
    // the TTL.
    for record in &mut *records {
        record.clamp_expiry_to_one_ttl(at.now);
    }

    let mut trial = records.to_vec();
    let mut tokens = Vec::with_capacity(leases.len());
    let mut shortest = Duration::MAX;
    for (index, (lease, record)) in leases.iter().zip(&mut trial).enumerate() {
        let rejection = match step(record, Acquire(lease), at)?.0 {
            Acquired::Granted { token, remaining } => {
                tokens.push(token);
                shortest = shortest.min(remaining);
                continue;
            }
            Acquired::Taken { remaining, holder, .. } => AcquiredMany::Taken { index, remaining, holder },
            Acquired::OtherMode { mode, holder } => AcquiredMany::OtherMode { index, mode, holder },
            Acquired::Spent => AcquiredMany::Spent { index },
        };

        // One key was rejected, so the grants in `trial` are discarded. Release any keys that an earlier attempt by the
        // same owner still holds.
        let mut events = Vec::new();
        for (lease, record) in leases.iter().zip(&mut *records) {
            if lease.mode != Mode::Exclusive || record.owner == Some(lease.owner) {
                events.extend(step(record, Release(lease, None), at)?.1);
            }
        }

        if let AcquiredMany::Taken { .. } = rejection {
            group::bar_joins_for_writer(records, leases, index, at);
        }
        return Ok((rejection, events));
    }

    records.clone_from_slice(&trial);
    Ok((AcquiredMany::Granted { tokens, remaining: shortest }, Vec::new()))
}

/// Releases all keys. `records[i]` is the record of `leases[i]`.
pub(crate) fn release_many(
    records: &mut [RecordData],
    leases: &[Lease],
    keep: Option<Duration>,
    at: ClockReading,
) -> Result<(Vec<Released>, Vec<WatchEvent>), StoreError> {
    let mut responses = Vec::with_capacity(leases.len());
    let mut events = Vec::new();
    for (lease, record) in leases.iter().zip(records) {
        let (response, event) = step(record, Release(lease, keep), at)?;
        responses.push(response);
        events.extend(event);
    }
    Ok((responses, events))
}
