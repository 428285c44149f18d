//! The rules for acquiring and releasing several keys atomically.

use std::time::Duration;

use super::{Acquire, Release, WatchEvent, step};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Mode, Released};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::group;
use crate::store::rules::record_data::RecordData;

/// Acquires all keys or none. `records[i]` is the record of `leases[i]`.
pub(crate) fn acquire_many(
    records: &mut [RecordData],
    leases: &[Lease],
    at: ClockReading,
) -> Result<(Acquired, Vec<WatchEvent>), StoreError> {
    // If the clock went back, store the clamped expiry even when the key is held. Otherwise every attempt would restart
    // the TTL.
    for record in &mut *records {
        record.clamp_expiry_to_one_ttl(at.now);
    }

    let mut trial = records.to_vec();
    let mut steps = leases.iter().zip(&mut trial).map(|(lease, record)| step(record, Acquire(lease), at));
    let first = steps.next().ok_or_else(|| StoreError::refused("the request has no keys").not_retryable())?;
    let mut response = first?.0;
    while matches!(response, Acquired::Granted { .. })
        && let Some(next) = steps.next()
    {
        response = response.and(next?.0);
    }
    if matches!(response, Acquired::Granted { .. }) {
        records.clone_from_slice(&trial);
        return Ok((response, Vec::new()));
    }

    // One key was rejected, so the grants in `trial` are discarded. Release any keys that an earlier attempt by the
    // same owner still holds.
    let mut events = Vec::new();
    for (lease, record) in leases.iter().zip(&mut *records) {
        if lease.mode != Mode::Exclusive || record.owner == Some(lease.owner) {
            events.extend(step(record, Release(lease, None), at)?.1);
        }
    }

    if let Acquired::Taken { index, .. } = response {
        group::bar_joins_for_writer(records, leases, index, at);
    }
    Ok((response, events))
}

/// Releases all keys. `records[i]` is the record of `leases[i]`.
pub(crate) fn release_many(
    records: &mut [RecordData],
    leases: &[Lease],
    keep: Option<Duration>,
    at: ClockReading,
) -> Result<(Released, Vec<WatchEvent>), StoreError> {
    let mut worst = Released::Released;
    let mut events = Vec::new();
    for (lease, record) in leases.iter().zip(records) {
        let (response, event) = step(record, Release(lease, keep), at)?;
        worst = worst.max(response);
        events.extend(event);
    }
    Ok((worst, events))
}
