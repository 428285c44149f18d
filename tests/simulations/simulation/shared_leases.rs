//! The oracle's model of keys that are held by a group: one entry per holder.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockattr::lease::Mode;
use lockattr::store::custom::{Lease, Owner};

use super::oracle::LeaseEnd;

/// One holder's lease.
#[derive(Clone, Debug)]
pub(super) struct SharedLease {
    pub(super) op: u64,
    pub(super) token: u64,
    granted_at: Duration,
    /// Until this time, by the oracle's clock, the store may not grant this slot to another call.
    expires_at: Duration,
    end: Option<LeaseEnd>,
    /// When the slot becomes free for others.
    free_at: Duration,
}

#[derive(Default)]
pub(super) struct SharedLeases(BTreeMap<Arc<str>, BTreeMap<Owner, SharedLease>>);

impl SharedLeases {
    fn for_key(&self, key: &str) -> impl Iterator<Item = &SharedLease> {
        self.0.get(key).into_iter().flat_map(BTreeMap::values)
    }

    fn unended_mut(&mut self, lease: &Lease) -> Option<&mut SharedLease> {
        self.0.get_mut(&lease.key)?.get_mut(&lease.owner).filter(|share| share.end.is_none())
    }

    /// The leases that occupy a slot at `now`.
    pub(super) fn occupying(&self, key: &str, now: Duration) -> impl Iterator<Item = &SharedLease> {
        self.for_key(key).filter(move |share| now < share.free_at)
    }

    /// Ends all shares of `key`, which was granted exclusively. Returns when the last slot became free.
    pub(super) fn supersede_all(&mut self, key: &str) -> Duration {
        let shares = self.0.get_mut(key).into_iter().flat_map(BTreeMap::values_mut);
        let free_times = shares.map(|share| {
            share.end.get_or_insert(LeaseEnd::Superseded);
            share.free_at
        });
        free_times.max().unwrap_or_default()
    }

    pub(super) fn last_token(&self, key: &str) -> u64 {
        self.for_key(key).map(|share| share.token).max().unwrap_or_default()
    }

    pub(super) fn was_held_by_another(&self, key: &str, op: u64, since: Duration) -> bool {
        self.for_key(key).any(|share| share.op != op && share.free_at >= since)
    }

    pub(super) fn held(&self, now: Duration) -> Vec<(Arc<str>, u64)> {
        let all = self.0.iter().flat_map(|(key, shares)| shares.values().map(move |share| (key, share)));
        let live = all.filter(|(_, share)| share.end.is_none() && now < share.expires_at);
        live.map(|(key, share)| (Arc::clone(key), share.op)).collect()
    }

    /// Whether the holder of this token still has its lease. `None` means that the token belongs to no share.
    pub(super) fn check_live(&self, key: &str, token: u64, now: Duration) -> Option<Result<(), String>> {
        let share = self.for_key(key).find(|share| share.token == token)?;
        Some(match share.end {
            Some(end) => Err(format!("its share of {key} was ended: {end:?}")),
            None if now >= share.expires_at => {
                Err(format!("its share of {key} ran out at {:?}", share.expires_at))
            }
            None => Ok(()),
        })
    }

    /// Records a grant that lasts until `until`. An error explains why the store should not have made it.
    pub(super) fn record_grant(
        &mut self,
        lease: &Lease,
        (op, token): (u64, u64),
        now: Duration,
        until: Duration,
    ) -> Result<(), String> {
        // The store may have forgotten a lease that expired before the key was granted exclusively.
        if let Some(share) =
            self.unended_mut(lease).filter(|share| now < share.expires_at || share.token == token)
        {
            let before = share.token;
            self.extend(lease, until);
            return if before == token {
                Ok(())
            } else {
                Err(format!("{op} got {token} for its own {before}"))
            };
        }

        let max = match lease.mode {
            Mode::Permits(max) => max.get() as usize,
            _ => usize::MAX,
        };
        let (occupied, last) = (self.occupying(&lease.key, now).count(), self.last_token(&lease.key));

        let free_at = until + lease.lock_delay;
        let share = SharedLease { op, token, granted_at: now, expires_at: until, end: None, free_at };
        self.0.entry(Arc::clone(&lease.key)).or_default().insert(lease.owner, share);

        if occupied >= max {
            return Err(format!("{op} got one of {max} permits of {}, and {occupied} were out", lease.key));
        }
        if token <= last {
            return Err(format!("{op} got {token} after {last}"));
        }
        Ok(())
    }

    pub(super) fn extend(&mut self, lease: &Lease, until: Duration) {
        if let Some(share) = self.unended_mut(lease) {
            share.expires_at = share.expires_at.max(until);
            share.free_at = share.expires_at + lease.lock_delay;
        }
    }

    pub(super) fn shorten(&mut self, lease: &Lease, until: Duration) {
        if let Some(share) = self.unended_mut(lease) {
            share.expires_at = share.expires_at.min(until);
            share.free_at = share.expires_at + lease.lock_delay;
        }
    }

    pub(super) fn record_release(&mut self, lease: &Lease, keep: Option<Duration>, now: Duration) {
        if let Some(share) = self.unended_mut(lease) {
            share.end = Some(LeaseEnd::Released);
            let kept = keep.map_or(now, |keep| share.granted_at + keep);
            share.free_at = if now < share.expires_at { kept.max(now) } else { now };
            share.expires_at = share.expires_at.min(now);
        }
    }

    /// The op ID, the token and the time of the grant of a lease that has not ended.
    pub(super) fn holder(&mut self, lease: &Lease) -> Option<(u64, u64, Duration)> {
        self.unended_mut(lease).map(|share| (share.op, share.token, share.granted_at))
    }

    /// Records a forced release of all leases of a key, and returns their op IDs.
    pub(super) fn record_forced_release(&mut self, key: &str, now: Duration) -> Vec<u64> {
        let shares = self.0.get_mut(key).into_iter().flat_map(BTreeMap::values_mut);
        let live = shares.filter(|share| now < share.free_at);
        live.map(|share| {
            (share.end, share.expires_at, share.free_at) =
                (Some(LeaseEnd::Forced), share.expires_at.min(now), now);
            share.op
        })
        .collect()
    }
}
