//! The store, the register, and a history of the store's grants.
//!
//! The store is one record under the real rules of `rules::ops`. The register is the resource that the lock protects.
//! The history is built from responses rather than from the record, so it detects a store that forgets or shortens a
//! lease.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use super::client::{Name, Turn};
use super::network::Answer;
use super::variants::Rules;
use crate::lease::{Acquired, Lease, Released, Renewed, Waiting};
use crate::store::rules::clock::Reading;
use crate::store::rules::entry::Entry;
use crate::store::rules::ops::{Acquire, Join, News, step};
use crate::time::Moment;

/// Longer than any run of the model, so queue entries never expire.
const STAYS: Duration = Duration::from_secs(3600);
/// Some stores under-report a lease's remaining time by this much.
const ROUNDED: Duration = Duration::from_millis(1);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Server {
    record: Record,
    last: Option<Grant>,
    grants: u8,
    register: Register,
    pub(super) broken: Broken,
}

/// The last grant, according to the store's responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Grant {
    owner: Name,
    token: u64,
    end: End,
    /// Whether the previous grant expired without being released.
    took_over: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum End {
    At(Moment),
    Expired,
    Released,
}

/// The last write that was applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Register {
    token: u64,
    grant: u8,
}

/// Which guarantees have been violated so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Broken {
    pub(super) grants_overlapped: bool,
    pub(super) token_did_not_grow: bool,
    pub(super) stale_write_applied: bool,
}

impl Server {
    /// Whether the current grant took over an expired one.
    pub(super) fn took_over(&self) -> bool {
        self.last.is_some_and(|grant| grant.took_over && matches!(grant.end, End::At(_)))
    }

    /// Handles an acquire request. `sent` is its send time if the store has a queue, and `None` otherwise.
    pub(super) fn acquire(
        &mut self,
        rules: Rules,
        lease: &Lease,
        owner: Name,
        sent: Option<Moment>,
        now: Moment,
    ) -> Answer {
        let (record, at) = (&mut self.record.0, reading(rules, now));
        let response = match sent {
            Some(sent) => step(record, Join(lease, Waiting::new(1, sent, STAYS)), at),
            None => step(record, Acquire(lease), at),
        };
        match response.expect("a token below the largest").0 {
            Acquired::Granted { token, remaining } => {
                let again = self.granted(owner, token.get(), now, now + remaining);
                let remaining = remaining.saturating_sub(ROUNDED);
                Answer::Granted { token: token.get(), remaining, grant: self.grants, again }
            }
            Acquired::Taken { queued, .. } => Answer::Taken { queued },
            Acquired::OtherMode { .. } => Answer::Taken { queued: false },
            Acquired::Spent => Answer::Spent,
        }
    }

    /// Records a grant, and returns whether it repeats the last one.
    fn granted(&mut self, owner: Name, token: u64, now: Moment, until: Moment) -> bool {
        let mut took_over = false;
        if let Some(last) = self.last {
            if (last.owner, last.token) == (owner, token) {
                return true;
            }
            self.broken.token_did_not_grow |= token <= last.token;
            self.broken.grants_overlapped |= matches!(last.end, End::At(end) if end > now);
            took_over = last.end == End::Expired;
        }
        self.grants += 1;
        self.last = Some(Grant { owner, token, end: End::At(until), took_over });
        false
    }

    pub(super) fn renew(&mut self, rules: Rules, lease: &Lease, owner: Name, now: Moment) -> Answer {
        match rules.renew(&mut self.record.0, lease, reading(rules, now)) {
            Renewed::Renewed { remaining } => {
                if let Some(Grant { owner: last, end: End::At(end), .. }) = &mut self.last
                    && *last == owner
                {
                    *end = (*end).max(now + remaining);
                }
                Answer::Renewed { remaining }
            }
            Renewed::Lost => Answer::Lost,
        }
    }

    /// Returns the response, and the grant to the next waiter in the queue, if any.
    pub(super) fn release(
        &mut self,
        rules: Rules,
        lease: &Lease,
        owner: Name,
        now: Moment,
    ) -> (Released, Option<Turn>) {
        let (response, event) = rules.release(&mut self.record.0, lease, reading(rules, now));
        if let Some(last) = &mut self.last
            && (last.owner, response) == (owner, Released::Released)
        {
            last.end = End::Released;
        }
        let Some(News::Granted(_, turn)) = event else { return (response, None) };
        let (owner, token) = (Name::of(turn.owner), turn.token.get());
        self.granted(owner, token, now, now + lease.ttl);
        (response, Some(Turn { owner, token, grant: self.grants, asked: turn.asked }))
    }

    pub(super) fn write(&mut self, rules: Rules, token: u64, grant: u8) {
        if rules.refuses(token, self.register.token) {
            return;
        }
        self.broken.stale_write_applied |= grant < self.register.grant;
        self.register = Register { token, grant };
    }

    /// Restarts without the record.
    pub(super) fn forget(&mut self) {
        self.record = Record::default();
    }

    pub(super) fn knows_something(&self) -> bool {
        self.record.0.token > 0
    }

    /// The owner that holds the key at `now`, by the last grant.
    pub(super) fn holder(&self, now: Moment) -> Option<Name> {
        let owner = Some(&self.record.0).filter(|record| record.expires > Some(now))?.owner;
        self.last.map(|grant| grant.owner).filter(|last| Some(last.owner()) == owner)
    }

    pub(super) fn look(&mut self, now: Moment) {
        if let Some(Grant { end, .. }) = &mut self.last
            && matches!(*end, End::At(at) if at <= now)
        {
            *end = End::Expired;
        }
    }
}

fn reading(rules: Rules, now: Moment) -> Reading {
    Reading { now, wall: rules.wall(now) }
}

/// The record of the one key. Two records are equal if they differ only in fields that no step of this model
/// reads.
#[derive(Clone, Debug, Default)]
struct Record(Entry);

impl Record {
    /// The fields that the steps of this model read.
    fn seen(&self) -> impl Hash + PartialEq {
        let Entry { owner, last_owner, token, expires, ttl, queue, .. } = &self.0;
        (*owner, *last_owner, *token, *expires, *ttl, queue.owners().collect::<Vec<_>>())
    }
}

impl PartialEq for Record {
    fn eq(&self, other: &Self) -> bool {
        self.seen() == other.seen()
    }
}

impl Eq for Record {}

impl Hash for Record {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.seen().hash(state);
    }
}
