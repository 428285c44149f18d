//! The oracle's model of the store: what it granted, to which call, and until when.

use std::sync::Arc;
use std::time::Duration;

use lockattr::lease::{FencingToken, Lease, Mode, Owner};

use super::{Ledger, op_of};
use crate::simulation::witness::Fault;

/// The latest exclusive lease of one key.
#[derive(Clone, Debug)]
pub(in crate::simulation) struct Page {
    /// The call that holds the lease.
    pub(in crate::simulation) op: u64,
    pub(super) owner: Owner,
    /// The token of the critical section that runs under the lease.
    pub(in crate::simulation) token: u64,
    /// The first and the last of the tokens that were reserved with the lease.
    pub(super) block: (u64, u64),
    pub(in crate::simulation) granted: Duration,
    /// Until this time, by the oracle's clock, the store may not grant the key to another call.
    pub(in crate::simulation) until: Duration,
    pub(in crate::simulation) end: Option<End>,
    /// When the key becomes free for others.
    pub(in crate::simulation) free_at: Duration,
    /// When the last lease of another call ended.
    pub(super) others_free_at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::simulation) enum End {
    Released,
    Forced,
    /// The lease expired, and the key was granted to others.
    Succeeded,
}

impl Ledger {
    /// How many requests the store has received.
    pub(in crate::simulation) fn calls(&self) -> u64 {
        self.book().calls
    }

    pub(in crate::simulation) fn page(&self, key: &str) -> Option<Page> {
        self.book().pages.get(key).cloned()
    }

    /// The keys that are held now, each with its op ID.
    pub(in crate::simulation) fn held(&self) -> Vec<(Arc<str>, u64)> {
        let now = self.clock.book();
        let model = self.book();
        let live =
            model.pages.iter().filter(|(_, exclusive)| exclusive.end.is_none() && now < exclusive.until);
        live.map(|(key, exclusive)| (Arc::clone(key), exclusive.op)).chain(model.shares.held(now)).collect()
    }

    /// The last token that the store granted, if any.
    pub(in crate::simulation) fn last_token(&self, key: &str) -> Option<u64> {
        let model = self.book();
        let token =
            model.pages.get(key).map_or(0, |exclusive| exclusive.token).max(model.shares.last_token(key));
        (token > 0).then_some(token)
    }

    /// Whether another call held `key` at some time after `since`.
    pub(in crate::simulation) fn was_held_by_another(&self, key: &str, op: u64, since: Duration) -> bool {
        let exclusively = self.page(key).is_some_and(|exclusive| {
            let free_at = if exclusive.op == op { exclusive.others_free_at } else { exclusive.free_at };
            free_at >= since && free_at > Duration::ZERO
        });
        exclusively || self.book().shares.was_held_by_another(key, op, since)
    }

    /// Checks that the holder of this token still has the lease. An error explains why not.
    pub(in crate::simulation) fn is_live(&self, key: &str, token: u64) -> Result<(), String> {
        let now = self.clock.book();
        if let Some(result) = self.book().shares.is_live(key, token, now) {
            return result;
        }
        match self.page(key) {
            Some(exclusive) if exclusive.token != token => {
                Err(format!("{key} was granted again, to {}", exclusive.op))
            }
            Some(Page { end: Some(end), .. }) => Err(format!("{key} was ended: {end:?}")),
            Some(exclusive) if now >= exclusive.until => {
                Err(format!("{key} ran out at {:?}", exclusive.until))
            }
            Some(_) => Ok(()),
            None => Err(format!("{key} was never granted")),
        }
    }

    pub(super) fn granted(&self, lease: &Lease, token: FencingToken, remaining: Duration) {
        let now = self.clock.book();
        let op = op_of(lease);
        let before = self.book().pages.get(&lease.key).cloned();
        if lease.mode != Mode::Exclusive {
            return self.shared(lease, token, now, now + remaining, before.as_ref());
        }
        if let Some(share) = self.book().shares.places(&lease.key, now).next() {
            let text = format!("{} went to {op} alone, and {} shares it", lease.key, share.op);
            self.witness.fault(Fault::TwoGrants, || text);
        }
        if let Some(exclusive) = &before {
            // If the store's clock was set back, the lease may last longer than the model expects.
            if exclusive.owner == lease.owner
                && exclusive.end.is_none()
                && (now < exclusive.until || self.clock.was_set_back())
            {
                if exclusive.block.0 != token.get() {
                    self.witness
                        .fault(Fault::TokenOrder, || format!("{op} got another token for its own lease"));
                }
                self.extend(lease, now + remaining);
                return;
            }
            if now < exclusive.free_at {
                let violation =
                    if exclusive.end == Some(End::Released) { Fault::MinHold } else { Fault::TwoGrants };
                let (key, left) = (&lease.key, exclusive.free_at.saturating_sub(now));
                self.witness.fault(violation, || {
                    format!("{key} went to {op}, {} had it for {left:?} more", exclusive.op)
                });
            }
            self.witness.check_min_hold(
                exclusive.op,
                &lease.key,
                exclusive.token,
                now.saturating_sub(exclusive.granted),
            );
            if token.get() <= exclusive.block.1 {
                self.witness
                    .fault(Fault::TokenOrder, || format!("{op} got {token} after {}", exclusive.block.1));
            }
        }
        let free_since = before.as_ref().map_or(Duration::ZERO, |exclusive| exclusive.free_at);
        let free_since = free_since.max(self.book().shares.succeeded(&lease.key));
        let others_free_at = before.as_ref().map_or(Duration::ZERO, |exclusive| {
            if exclusive.op == op { exclusive.others_free_at } else { exclusive.free_at.min(now) }
        });
        let exclusive = Page {
            op,
            owner: lease.owner,
            token: token.get(),
            block: (token.get(), token.get() + u64::from(lease.tokens) - 1),
            granted: now,
            until: now + remaining,
            end: None,
            free_at: now + remaining + lease.lock_delay,
            others_free_at,
        };
        self.book().pages.insert(Arc::clone(&lease.key), exclusive);
        self.witness.taken(&lease.key, free_since, now);
    }

    /// Records a grant of a key that others may hold too. `before` is the key's last exclusive lease.
    pub(super) fn shared(
        &self,
        lease: &Lease,
        token: FencingToken,
        now: Duration,
        until: Duration,
        before: Option<&Page>,
    ) {
        let (key, op) = (&lease.key, op_of(lease));
        if let Some(exclusive) = before {
            if now < exclusive.free_at {
                self.witness.fault(Fault::TwoGrants, || {
                    format!("{op} shares {key}, and {} has it alone", exclusive.op)
                });
            }
            if token.get() <= exclusive.block.1 {
                self.witness
                    .fault(Fault::TokenOrder, || format!("{op} got {token} after {}", exclusive.block.1));
            }
        }
        if let Some(exclusive) = self.book().pages.get_mut(key) {
            exclusive.end.get_or_insert(End::Succeeded);
        }
        if self.book().shares.places(key, now).any(|share| share.op != op) {
            self.witness.together();
        }
        let checked = self.book().shares.granted(lease, (op, token.get()), now, until);
        if let Err(reason) = checked {
            self.witness.fault(Fault::TwoGrants, || reason);
        }
    }

    pub(super) fn extend(&self, lease: &Lease, until: Duration) {
        self.book().shares.extend(lease, until);
        if let Some(exclusive) = self.book().pages.get_mut(&lease.key)
            && exclusive.owner == lease.owner
            && exclusive.end.is_none()
        {
            exclusive.until = exclusive.until.max(until);
            exclusive.free_at = exclusive.until + lease.lock_delay;
        }
    }

    pub(super) fn ended(&self, lease: &Lease, keep: Option<Duration>) {
        let now = self.clock.book();
        self.book().shares.ended(lease, keep, now);
        if let Some(exclusive) = self.book().pages.get_mut(&lease.key)
            && exclusive.owner == lease.owner
            && exclusive.end.is_none()
        {
            exclusive.end = Some(End::Released);
            let kept = keep.map_or(now, |keep| exclusive.granted + keep);
            exclusive.free_at =
                if now < exclusive.until { kept.max(now) } else { exclusive.free_at.min(now) };
            exclusive.until = exclusive.until.min(now);
        }
    }
}
