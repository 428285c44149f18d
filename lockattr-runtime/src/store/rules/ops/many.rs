//! The rules for several keys that are taken in one step.

use std::time::Duration;

use super::{Acquire, News, Release, step};
use crate::error::StoreError;
use crate::lease::{Acquired, AcquiredMany, Lease, Mode, Released};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::group;

/// Takes all keys or none. Each lease has its record, in the same order.
pub(crate) fn acquire_many(
    records: &mut [Entry],
    leases: &[Lease],
    at: Reading,
) -> Result<(AcquiredMany, Vec<News>), StoreError> {
    // A time that is cut because the clock went back is stored even if the answer is "taken". Otherwise each attempt would
    // cut it anew.
    for record in &mut *records {
        record.settle(at.now);
    }
    let mut trial = records.to_vec();
    let (mut tokens, mut shortest) = (Vec::with_capacity(leases.len()), Duration::MAX);
    for (index, (lease, record)) in leases.iter().zip(&mut trial).enumerate() {
        let refusal = match step(record, Acquire(lease), at)?.0 {
            Acquired::Granted { token, remaining } => {
                tokens.push(token);
                shortest = shortest.min(remaining);
                continue;
            }
            Acquired::Taken { remaining, holder, .. } => AcquiredMany::Taken { index, remaining, holder },
            Acquired::OtherMode { mode, holder } => AcquiredMany::OtherMode { index, mode, holder },
            Acquired::Spent => AcquiredMany::Spent { index },
        };
        // Nothing of the trial is stored. But an earlier attempt of the same owner may still hold keys.
        let mut all_news = Vec::new();
        for (lease, record) in leases.iter().zip(&mut *records) {
            if lease.mode != Mode::Exclusive || record.owner == Some(lease.owner) {
                all_news.extend(step(record, Release(lease, None), at)?.1);
            }
        }
        if let AcquiredMany::Taken { .. } = refusal {
            group::wait_for_turns(records, leases, index, at);
        }
        return Ok((refusal, all_news));
    }
    records.clone_from_slice(&trial);
    Ok((AcquiredMany::Granted { tokens, remaining: shortest }, Vec::new()))
}

/// Releases all keys. Each lease has its record, in the same order.
pub(crate) fn release_many(
    records: &mut [Entry],
    leases: &[Lease],
    keep: Option<Duration>,
    at: Reading,
) -> Result<(Vec<Released>, Vec<News>), StoreError> {
    let (mut answers, mut all_news) = (Vec::with_capacity(leases.len()), Vec::new());
    for (lease, record) in leases.iter().zip(records) {
        let (answer, news) = step(record, Release(lease, keep), at)?;
        answers.push(answer);
        all_news.extend(news);
    }
    Ok((answers, all_news))
}
