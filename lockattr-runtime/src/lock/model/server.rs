//! The store, the register, and a history of the store's grants.
//!
//! The store is one record under the real rules of `rules::ops`. The register is the resource that the lock protects.
//! The history is built from responses rather than from the record, so it detects a store that forgets or shortens a
//! lease.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use super::client::{OwnerId, QueueGrant};
use super::network::Response;
use super::variants::Rules;
use crate::lease::{Acquired, Lease, Released, Renewed, Waiting};
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::{Acquire, AcquireOrEnqueue, WatchEvent, step};
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

/// Longer than any run of the model, so queue entries never expire.
const QUEUE_ENTRY_TTL: Duration = Duration::from_hours(1);
/// Some stores under-report a lease's remaining time by this much.
const ROUNDING_ERROR: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Server {
    record: Record,
    last_grant: Option<Grant>,
    grant_count: u8,
    register: Register,
    pub(super) violations: Violations,
}

/// The last grant, according to the store's responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Grant {
    owner: OwnerId,
    token: u64,
    end: GrantEnd,
    /// Whether the previous grant expired without being released.
    took_over: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum GrantEnd {
    At(Moment),
    Expired,
    Released,
}

/// The last write that was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Register {
    token: u64,
    grant_number: u8,
}

/// Which guarantees have been violated so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Violations {
    pub(super) grants_overlapped: bool,
    pub(super) token_did_not_grow: bool,
    pub(super) stale_write_applied: bool,
}

impl Server {
    /// Whether the current grant took over an expired one.
    pub(super) fn took_over(&self) -> bool {
        self.last_grant.is_some_and(|grant| grant.took_over && matches!(grant.end, GrantEnd::At(_)))
    }

    /// Handles an acquire request. `sent` is its send time if the store has a queue, and `None` otherwise.
    pub(super) fn acquire(
        &mut self,
        rules: Rules,
        lease: &Lease,
        owner: OwnerId,
        sent: Option<Moment>,
        now: Moment,
    ) -> Response {
        let record = &mut self.record.0;
        let at = clock_reading(rules, now);
        let response = match sent {
            Some(sent) => step(record, AcquireOrEnqueue(lease, Waiting::new(1, sent, QUEUE_ENTRY_TTL)), at),
            None => step(record, Acquire(lease), at),
        };
        match response.expect("a token below the largest").0 {
            Acquired::Granted { token, remaining, .. } => {
                let again = self.record_grant(owner, token.get(), now, now + remaining);
                let remaining = remaining.saturating_sub(ROUNDING_ERROR);
                Response::Granted {
                    token: token.get(),
                    remaining,
                    grant_number: self.grant_count,
                    is_repeat: again,
                }
            }
            Acquired::Taken { queued, .. } => Response::Held { queued },
            Acquired::OtherMode { .. } => Response::Held { queued: false },
            Acquired::Spent => Response::Spent,
        }
    }

    /// Records a grant, and returns whether it repeats the last one.
    fn record_grant(&mut self, owner: OwnerId, token: u64, now: Moment, until: Moment) -> bool {
        let mut took_over = false;
        if let Some(last) = self.last_grant {
            if (last.owner, last.token) == (owner, token) {
                return true;
            }
            self.violations.token_did_not_grow |= token <= last.token;
            self.violations.grants_overlapped |= matches!(last.end, GrantEnd::At(end) if end > now);
            took_over = last.end == GrantEnd::Expired;
        }
        self.grant_count += 1;
        self.last_grant = Some(Grant { owner, token, end: GrantEnd::At(until), took_over });
        false
    }

    pub(super) fn renew(&mut self, rules: Rules, lease: &Lease, owner: OwnerId, now: Moment) -> Response {
        match rules.renew(&mut self.record.0, lease, clock_reading(rules, now)) {
            Renewed::Renewed { remaining } => {
                if let Some(Grant { owner: last, end: GrantEnd::At(end), .. }) = &mut self.last_grant
                    && *last == owner
                {
                    *end = (*end).max(now + remaining);
                }
                Response::Renewed { remaining }
            }
            Renewed::Lost => Response::Lost,
        }
    }

    /// Returns the response, and the grant to the next waiter in the queue, if any.
    pub(super) fn release(
        &mut self,
        rules: Rules,
        lease: &Lease,
        owner: OwnerId,
        now: Moment,
    ) -> (Released, Option<QueueGrant>) {
        let (response, event) = rules.release(&mut self.record.0, lease, clock_reading(rules, now));
        if let Some(last) = &mut self.last_grant
            && (last.owner, response) == (owner, Released::Released)
        {
            last.end = GrantEnd::Released;
        }
        let Some(WatchEvent::Granted(_, turn)) = event else { return (response, None) };
        let owner = OwnerId::from_owner(turn.owner);
        let token = turn.token.get();
        self.record_grant(owner, token, now, now + lease.ttl);
        (response, Some(QueueGrant { owner, token, grant_number: self.grant_count, sent: turn.asked }))
    }

    pub(super) fn write(&mut self, rules: Rules, token: u64, grant: u8) {
        if rules.rejects_write(token, self.register.token) {
            return;
        }
        self.violations.stale_write_applied |= grant < self.register.grant_number;
        self.register = Register { token, grant_number: grant };
    }

    /// Restarts without the record.
    pub(super) fn lose_record(&mut self) {
        self.record = Record::default();
    }

    pub(super) fn has_issued_token(&self) -> bool {
        self.record.0.token > 0
    }

    /// The owner that holds the key at `now`, by the last grant.
    pub(super) fn holder(&self, now: Moment) -> Option<OwnerId> {
        let owner = Some(&self.record.0).filter(|record| record.expires > Some(now))?.owner;
        self.last_grant.map(|grant| grant.owner).filter(|last| Some(last.owner()) == owner)
    }

    pub(super) fn check_expiry(&mut self, now: Moment) {
        if let Some(Grant { end, .. }) = &mut self.last_grant
            && matches!(*end, GrantEnd::At(at) if at <= now)
        {
            *end = GrantEnd::Expired;
        }
    }
}

fn clock_reading(rules: Rules, now: Moment) -> ClockReading {
    ClockReading { now, wall: rules.wall_clock(now) }
}

/// The record of the one key. Two records are equal if they differ only in fields that no step of this model
/// reads.
#[derive(Clone, Debug, Default)]
struct Record(RecordData);

impl Record {
    /// The fields that the steps of this model read.
    fn relevant_fields(&self) -> impl Hash + PartialEq {
        let RecordData { owner, last_owner, token, expires, ttl, queue, .. } = &self.0;
        (
            *owner,
            *last_owner,
            *token,
            *expires,
            *ttl,
            queue.owners_and_last_request_times().collect::<Vec<_>>(),
        )
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.relevant_fields() == other.relevant_fields()
    }
}

impl Eq for Record {}

impl Hash for Record {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.relevant_fields().hash(state);
    }
}
