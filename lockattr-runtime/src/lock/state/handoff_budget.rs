//! The handoff budget: how often and how long a lease may pass between local tasks. No I/O.
//!
//! Invariant: each task gets a larger token than the previous one, from the block that the lease has reserved.

use std::time::Duration;

use super::contention::{MAX_TASKS_PER_CONTENDED_LEASE, MAX_TASKS_PER_LEASE, RemoteContention};
use crate::held::HandoffBudget;
use crate::lease::{FencingToken, Lease};
use crate::time::Moment;

/// How long handoffs may continue once another process is, or may be, waiting.
pub(super) const MAX_HANDOFF_CHAIN_DURATION: Duration = Duration::from_millis(5);

/// No handoff happens later than this after the grant. Only a release shows that the store has ended the lease early,
/// and after this long, saving one gains little.
const MAX_LEASE_AGE: Duration = Duration::from_millis(100);

/// How many fencing tokens a request should reserve: one for each task that may use the lease through handoffs.
/// `waiters` tasks are queued locally, and the key's previous lease was held for `last_span`.
///
/// Tokens come from the store's clock, in microseconds. If a lease reserved more tokens than the microseconds it lasts,
/// the tokens would run ahead of that clock, and a store that lost its data would then issue smaller ones.
pub(crate) fn token_block_size(waiters: usize, last_span: Duration, contention: &RemoteContention) -> u16 {
    let waiters = u16::try_from(waiters).unwrap_or(u16::MAX).saturating_add(1).min(MAX_TASKS_PER_LEASE);
    if waiters == 1 || !contention.store_reports_remote_waiters() {
        // A token that is one ahead of the clock marks a job that was ended by force.
        return if waiters == 2 { 3 } else { waiters };
    }
    let last_span = u16::try_from(last_span.as_micros()).unwrap_or(u16::MAX);
    waiters.max(MAX_TASKS_PER_CONTENDED_LEASE).max(last_span)
}

impl HandoffBudget {
    /// The budget of leases granted at `now`, whose token blocks start at `tokens`. `None` if they allow no handoff.
    pub(crate) fn for_grant(leases: &[Lease], tokens: &[FencingToken], now: Moment) -> Option<Self> {
        let ([lease], [token]) = (leases, tokens) else { return None };
        let last = token.get().saturating_add(u64::from(lease.tokens.max(1)) - 1);
        (last > token.get()).then_some(Self { token: *token, last_token: last, granted_at: now, limit: None })
    }

    /// The budget that remains after a handoff at `now`. `None` if the lease must be released instead.
    pub(crate) fn after_handoff(self, key: &str, now: Moment, contention: &RemoteContention) -> Option<Self> {
        let token = self.token.get() + 1;
        // If the store does not report waiters in other processes, assume that one has been waiting since the grant.
        let since = if contention.store_reports_remote_waiters() { now } else { self.granted_at };
        let bound = self.limit.or_else(|| {
            contention
                .task_limit_if_possibly_contended(key, now)
                .map(|tasks| (tasks, since + MAX_HANDOFF_CHAIN_DURATION))
        });
        let bound = match bound {
            Some((remaining, until)) if remaining > 1 && now < until => Some((remaining - 1, until)),
            Some(_) => return None,
            None => None,
        };
        let may_hand_off = token <= self.last_token && now < self.granted_at + MAX_LEASE_AGE;
        may_hand_off.then(|| Self { token: FencingToken::new(token), limit: bound, ..self })
    }
}
