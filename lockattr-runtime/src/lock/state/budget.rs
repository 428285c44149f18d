//! How far a lease may pass from task to task in this process: decisions, no I/O.
//!
//! Invariant: each task has a larger token than the one before, from the lease's own block.

use std::time::Duration;

use super::contention::{Contention, MOST, MOST_WHILE_WANTED};
use crate::held::HandoffBudget;
use crate::lease::{FencingToken, Lease};
use crate::time::Moment;

/// Once another process waits, or may wait for all we know, a lease is passed on for at most this long.
pub(super) const MAX_RELAY: Duration = Duration::from_millis(5);

/// How many tokens to request: one for each task that may take the lease over. `behind` tasks wait in the
/// line, which held its last lease for `lasted`. Tokens are made from the store's clock, in microseconds. If
/// a lease took more of them than it lasts microseconds, they would run ahead of that clock, and would not
/// grow after the store has lost its data.
pub(crate) fn block(behind: usize, lasted: Duration, others: &Contention) -> u16 {
    let behind = u16::try_from(behind).unwrap_or(u16::MAX).saturating_add(1).min(MOST);
    if behind == 1 || !others.reports_waiters() {
        return behind;
    }
    let lasted = u16::try_from(lasted.as_micros()).unwrap_or(u16::MAX);
    behind.max(MOST_WHILE_WANTED).max(lasted)
}

impl HandoffBudget {
    /// How far leases may be passed on that were granted at `now`, with `tokens` as the first ones of their
    /// blocks. `None` if they are for one task only.
    pub(crate) fn of(leases: &[Lease], tokens: &[FencingToken], now: Moment) -> Option<Self> {
        let ([lease], [token]) = (leases, tokens) else { return None };
        let last = token.get().saturating_add(u64::from(lease.tokens.max(1)) - 1);
        (last > token.get()).then_some(Self { token: *token, last, since: now, bound: None })
    }

    /// The same for the task that would take the lease over at `now`. `None` if the lease must go back to the
    /// store.
    pub(crate) fn next(self, key: &str, now: Moment, others: &Contention) -> Option<Self> {
        let token = self.token.get() + 1;
        // If the store does not tell us about other waiters, they may have waited since the grant.
        let since = if others.reports_waiters() { now } else { self.since };
        let bound =
            self.bound.or_else(|| others.limit(key, now).map(|sections| (sections, since + MAX_RELAY)));
        let bound = match bound {
            Some((left, until)) if left > 1 && now < until => Some((left - 1, until)),
            Some(_) => return None,
            None => None,
        };
        (token <= self.last).then(|| Self { token: FencingToken::new(token), bound, ..self })
    }
}
