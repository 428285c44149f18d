//! The oracle's model of the store: what it granted, to which call, and until when.

use std::sync::Arc;
use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::Mode;
use lockattr::store::custom::{Feature, Lease, Owner, Store as _};

use super::{Oracle, op_of};
use crate::simulation::history::{Situation, Violation};

/// An exclusive lease of one key.
#[derive(Clone, Debug)]
pub(in crate::simulation) struct ExclusiveLease {
    /// The call that holds the lease.
    pub(in crate::simulation) op: u64,
    pub(super) owner: Owner,
    /// The token of the critical section that runs under the lease.
    pub(in crate::simulation) token: u64,
    /// The first and the last of the tokens that were reserved with the lease.
    pub(super) token_range: (u64, u64),
    pub(in crate::simulation) granted_at: Duration,
    /// The number of the `once_per` window in which it was granted.
    pub(in crate::simulation) window: Option<u128>,
    /// Until this time, by the oracle's clock, the store may not grant the key to another call.
    pub(in crate::simulation) expires_at: Duration,
    pub(in crate::simulation) end: Option<LeaseEnd>,
    /// When the key becomes free for others.
    pub(in crate::simulation) free_at: Duration,
    /// When the last lease of another call ended.
    pub(super) others_free_at: Duration,
    /// The end of the last pause that followed this lease.
    pub(in crate::simulation) paused_until: Option<Duration>,
}

impl ExclusiveLease {
    pub(in crate::simulation) fn is_paused(&self, now: Duration) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::simulation) enum LeaseEnd {
    Released,
    ReleasedAfterExpiry,
    /// The store ended it because it rejected another request of its owner for several keys.
    RolledBack,
    Forced,
    /// The lease expired, and the key was granted to others.
    Superseded,
    /// The lease expired, and its job was paused. As after another grant, a late release then has no effect.
    PausedAfterExpiry,
}

impl Oracle {
    /// How many requests the store has received.
    pub(in crate::simulation) fn request_count(&self) -> u64 {
        self.model().request_count
    }

    pub(in crate::simulation) fn exclusive_lease(&self, key: &str) -> Option<ExclusiveLease> {
        self.model().exclusive.get(key).cloned()
    }

    /// All exclusive leases of `key`, in the order of their grants.
    pub(in crate::simulation) fn exclusive_leases(&self, key: &str) -> Vec<ExclusiveLease> {
        let model = self.model();
        model.replaced.get(key).into_iter().flatten().chain(model.exclusive.get(key)).cloned().collect()
    }

    /// The keys that are held now, each with its op ID.
    pub(in crate::simulation) fn held(&self) -> Vec<(Arc<str>, u64)> {
        let now = self.clock.oracle_time();
        let model = self.model();
        let live = model
            .exclusive
            .iter()
            .filter(|(_, exclusive)| exclusive.end.is_none() && now < exclusive.expires_at);
        live.map(|(key, exclusive)| (Arc::clone(key), exclusive.op)).chain(model.shares.held(now)).collect()
    }

    /// The last token that the store granted, if any.
    pub(in crate::simulation) fn last_token(&self, key: &str) -> Option<u64> {
        let model = self.model();
        let token =
            model.exclusive.get(key).map_or(0, |exclusive| exclusive.token).max(model.shares.last_token(key));
        (token > 0).then_some(token)
    }

    /// Whether another call held `key` at some time after `since`.
    pub(in crate::simulation) fn was_held_by_another(&self, key: &str, op: u64, since: Duration) -> bool {
        let exclusively = self.exclusive_lease(key).is_some_and(|exclusive| {
            let free_at = if exclusive.op == op { exclusive.others_free_at } else { exclusive.free_at };
            free_at >= since && free_at > Duration::ZERO
        });
        exclusively || self.model().shares.was_held_by_another(key, op, since)
    }

    /// Checks that the holder of this token still has the lease. An error explains why not.
    pub(in crate::simulation) fn check_live(&self, key: &str, token: u64) -> Result<(), String> {
        let now = self.clock.oracle_time();
        if let Some(result) = self.model().shares.check_live(key, token, now) {
            return result;
        }
        match self.exclusive_lease(key) {
            Some(exclusive) if exclusive.token != token => {
                Err(format!("{key} was granted again, to {}", exclusive.op))
            }
            Some(ExclusiveLease { end: Some(end), .. }) => Err(format!("{key} was ended: {end:?}")),
            Some(exclusive) if now >= exclusive.expires_at => {
                Err(format!("{key} ran out at {:?}", exclusive.expires_at))
            }
            Some(_) => Ok(()),
            None => Err(format!("{key} was never granted")),
        }
    }

    pub(super) fn record_grant(&self, lease: &Lease, token: FencingToken, remaining: Duration) {
        let now = self.clock.oracle_time();
        let op = op_of(lease);
        let before = self.model().exclusive.get(&lease.key).cloned();
        if lease.mode != Mode::Exclusive {
            return self.record_shared_grant(lease, token, now, now + remaining, before.as_ref());
        }

        if let Some(share) = self.model().shares.occupying(&lease.key, now).next() {
            let text = format!("{} went to {op} alone, and {} shares it", lease.key, share.op);
            self.history.record_violation(Violation::TwoGrants, || text);
        }

        if let Some(exclusive) = &before {
            // If the store's clock was set back, the lease may last longer than the model expects.
            if exclusive.owner == lease.owner
                && exclusive.end.is_none()
                && (now < exclusive.expires_at || self.clock.was_set_back())
            {
                if exclusive.token_range.0 != token.get() {
                    self.history.record_violation(Violation::TokenOrder, || {
                        format!("{op} got another token for its own lease")
                    });
                }
                self.extend(lease, now + remaining);
                return;
            }

            if now < exclusive.free_at {
                let violation =
                    if matches!(exclusive.end, Some(LeaseEnd::Released | LeaseEnd::ReleasedAfterExpiry)) {
                        Violation::MinHold
                    } else {
                        Violation::TwoGrants
                    };
                let (key, left) = (&lease.key, exclusive.free_at.saturating_sub(now));
                self.history.record_violation(violation, || {
                    format!("{key} went to {op}, {} had it for {left:?} more", exclusive.op)
                });
            }
            self.history.check_min_hold(
                exclusive.op,
                &lease.key,
                exclusive.token,
                now.saturating_sub(exclusive.granted_at),
            );

            if token.get() <= exclusive.token_range.1 {
                self.history.record_violation(Violation::TokenOrder, || {
                    format!("{op} got {token} after {}", exclusive.token_range.1)
                });
            }
        }

        let free_since = before.as_ref().map_or(Duration::ZERO, |exclusive| exclusive.free_at);
        let free_since = free_since.max(self.model().shares.supersede_all(&lease.key));
        let others_free_at = before.as_ref().map_or(Duration::ZERO, |exclusive| {
            if exclusive.op == op { exclusive.others_free_at } else { exclusive.free_at.min(now) }
        });

        let exclusive = ExclusiveLease {
            op,
            owner: lease.owner,
            token: token.get(),
            token_range: (token.get(), token.get() + u64::from(lease.tokens) - 1),
            granted_at: now,
            window: lease.once_per.and_then(|length| self.clock.window(length)),
            expires_at: now + remaining,
            end: None,
            free_at: now + remaining + lease.lock_delay,
            others_free_at,
            paused_until: None,
        };
        self.model().exclusive.insert(Arc::clone(&lease.key), exclusive);
        self.model().replaced.entry(Arc::clone(&lease.key)).or_default().extend(before);

        self.history.check_idle_time(&lease.key, free_since, now);
    }

    /// Records a grant of a key that others may hold too. `before` is the key's last exclusive lease.
    pub(super) fn record_shared_grant(
        &self,
        lease: &Lease,
        token: FencingToken,
        now: Duration,
        until: Duration,
        before: Option<&ExclusiveLease>,
    ) {
        let (key, op) = (&lease.key, op_of(lease));
        if let Some(exclusive) = before {
            if now < exclusive.free_at {
                self.history.record_violation(Violation::TwoGrants, || {
                    format!("{op} shares {key}, and {} has it alone", exclusive.op)
                });
            }
            if token.get() <= exclusive.token_range.1 {
                self.history.record_violation(Violation::TokenOrder, || {
                    format!("{op} got {token} after {}", exclusive.token_range.1)
                });
            }
        }
        if let Some(exclusive) = self.model().exclusive.get_mut(key) {
            exclusive.end.get_or_insert(LeaseEnd::Superseded);
        }
        if self.model().shares.occupying(key, now).any(|share| share.op != op) {
            self.history.record_shared_grant();
        }
        let checked = self.model().shares.record_grant(lease, (op, token.get()), now, until);
        if let Err(reason) = checked {
            self.history.record_violation(Violation::TwoGrants, || reason);
        }
    }

    pub(super) fn extend(&self, lease: &Lease, until: Duration) {
        self.model().shares.extend(lease, until);
        if let Some(exclusive) = self.model().exclusive.get_mut(&lease.key)
            && exclusive.owner == lease.owner
            && exclusive.end.is_none()
        {
            exclusive.expires_at = exclusive.expires_at.max(until);
            exclusive.free_at = exclusive.expires_at + lease.lock_delay;
        }
    }

    pub(super) fn shorten(&self, lease: &Lease, time: Duration) {
        let until = self.clock.oracle_time() + time;
        self.history.record_situation(Situation::ShortenedLease);
        self.model().shares.shorten(lease, until);
        if let Some(exclusive) = self.model().exclusive.get_mut(&lease.key)
            && exclusive.owner == lease.owner
            && exclusive.end.is_none()
        {
            exclusive.expires_at = exclusive.expires_at.min(until);
            exclusive.free_at = exclusive.expires_at + lease.lock_delay;
        }
    }

    /// `end` is [`LeaseEnd::Released`] or [`LeaseEnd::RolledBack`].
    pub(super) fn record_release(&self, lease: &Lease, keep: Option<Duration>, end: LeaseEnd) {
        let now = self.clock.oracle_time();
        self.model().shares.record_release(lease, keep, now);
        if let Some(exclusive) = self.model().exclusive.get_mut(&lease.key)
            && exclusive.owner == lease.owner
            && exclusive.end.is_none()
        {
            let is_live = now < exclusive.expires_at;
            exclusive.end =
                Some(if end == LeaseEnd::Released && !is_live { LeaseEnd::ReleasedAfterExpiry } else { end });
            let kept = keep.map_or(now, |keep| exclusive.granted_at + keep);
            let keeps_success = lease.is_success && self.store.supports(Feature::LateSuccess) && now < kept;
            exclusive.free_at =
                if is_live || keeps_success { kept.max(now) } else { exclusive.free_at.min(now) };
            exclusive.expires_at = exclusive.expires_at.min(now);
        }
    }
}
