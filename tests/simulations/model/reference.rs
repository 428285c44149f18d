//! A reference model of the records, written from the store contract. Times are milliseconds since the start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockattr::FencingToken;
use lockattr::lease::{Forced, Mode, RecordState};
use lockattr::store::custom::{Acquired, Released, Renewed, TakenReason};

use super::EPOCH;
use super::groups::Group;

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) key: usize,
    pub(super) owner: usize,
    pub(super) ttl: u64,
    pub(super) lock_delay: u64,
    pub(super) tokens: u16,
    pub(super) token_floor: Option<u64>,
    /// The length and the offset of the `once_per` windows.
    pub(super) window: Option<(u64, u64)>,
    /// How long the caller will keep retrying.
    pub(super) waits: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HolderId {
    One(usize),
    /// A group of owners that share the key, identified by its ID.
    Group(u64),
}

#[derive(Clone, Debug, Default)]
pub(super) struct ModelRecord {
    pub(super) holder: Option<HolderId>,
    pub(super) previous_holder: Option<HolderId>,
    pub(super) token: u64,
    /// The end of the holder's lease, or of the minimum hold.
    pub(super) expires_at: Option<u64>,
    pub(super) granted_at: u64,
    window_end: u64,
    pub(super) idle_from: u64,
    /// The owners that share the key, or shared it last.
    pub(super) group: Option<Group>,
}

/// The end of the window that contains `wall`.
fn window_end(request: &Request, wall: u64) -> Option<u64> {
    let (once, offset) = request.window?;
    Some(((wall - offset) / once + 1) * once + offset)
}

impl ModelRecord {
    /// The response to an exclusive request, or to a shared one if no group has the key. `None` means a new grant.
    pub(super) fn existing_response(&self, request: &Request, now: u64) -> Option<Acquired> {
        let (wall, me) = (EPOCH + now, Some(HolderId::One(request.owner)));
        let left = self.expires_at.unwrap_or(0).saturating_sub(now);
        if self.holder == me && left > 0 {
            let token = token(self.token + 1 - u64::from(request.tokens));
            return Some(Acquired::granted(token, ms(left)));
        }
        if self.holder == me || self.previous_holder == me {
            return Some(Acquired::Spent);
        }
        // The lock delay does not apply to minimum holds, even if they are all that is left of a group.
        let is_held =
            self.holder.is_some() && self.group.as_ref().is_none_or(|group| group.any_holder().is_some());
        let delay = if is_held { request.lock_delay } else { 0 };
        let left = (self.expires_at.unwrap_or(0) + delay).saturating_sub(now);
        let window = window_end(request, EPOCH + self.granted_at)
            .filter(|end| *end == window_end(request, wall).unwrap())
            // A grant without a window uses none, unless the key has never had one.
            .filter(|end| self.window_end == 0 || self.window_end > end - request.window.unwrap().0);
        let remaining = if left > 0 { left } else { window.map_or(0, |end| end - wall) };
        let holder = match &self.group {
            Some(group) => group.any_holder(),
            None => Some(Arc::default()),
        };
        let holder = holder.filter(|_| self.holder.is_some() && left > 0);
        (remaining > 0).then(|| Acquired::taken(ms(remaining), holder, TakenReason::Busy))
    }

    /// The first and the last token of a new grant.
    pub(super) fn tokens(&self, request: &Request, wall: u64) -> (u64, u64) {
        let first = (self.token + 1).max(wall * 1000).max(request.token_floor.unwrap_or(0));
        (first, first + u64::from(request.tokens) - 1)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Model {
    pub(super) now: u64,
    pub(super) records: BTreeMap<usize, ModelRecord>,
    pub(super) last_group_id: u64,
    /// The mode of each owner.
    pub(super) modes: Vec<Mode>,
}

impl Model {
    pub(super) fn wall(&self) -> u64 {
        EPOCH + self.now
    }

    pub(super) fn acquire(&mut self, request: &Request) -> Acquired {
        let mode = self.modes[request.owner];
        if mode != Mode::Exclusive {
            // Only exclusive leases have windows.
            return self.acquire_shared(&Request { window: None, ..request.clone() }, mode);
        }

        let (now, wall) = (self.now, self.wall());
        if let Some(record) = self.records.get_mut(&request.key)
            && let Some(rejection) = record.existing_response(request, now)
        {
            let is_held = matches!(rejection, Acquired::Taken { .. });
            if is_held && request.waits > 0 && record.is_blocked_by_group(now, request.lock_delay) {
                record.block_new_members(now, wall, request.waits);
            }
            return rejection;
        }

        let record = self.records.get(&request.key).cloned().unwrap_or_default();
        let (first, last) = record.tokens(request, wall);
        let window_end = window_end(request, wall).unwrap_or(record.window_end);
        let granted = ModelRecord {
            holder: Some(HolderId::One(request.owner)),
            previous_holder: record.holder.or(record.previous_holder),
            token: last,
            expires_at: Some(now + request.ttl),
            granted_at: now,
            window_end,
            idle_from: wall + request.ttl,
            group: None,
        };
        self.records.insert(request.key, granted);
        Acquired::granted(token(first), ms(request.ttl))
    }

    pub(super) fn acquire_both(&mut self, requests: &[Request; 2]) -> Acquired {
        let before = self.records.clone();
        let mut grants = Vec::new();
        for (index, request) in requests.iter().enumerate() {
            let rejection = match self.acquire(request) {
                granted @ Acquired::Granted { .. } => {
                    grants.push(granted);
                    continue;
                }
                rejection => rejection.with_index(index),
            };
            self.records = before;
            for request in requests {
                self.release(request, None);
            }
            let is_exclusive = self.modes[request.owner] == Mode::Exclusive;
            let waits = is_exclusive && request.waits > 0 && matches!(rejection, Acquired::Taken { .. });
            self.reserve_for_writer(request, waits);
            return rejection;
        }
        grants.into_iter().reduce(Acquired::and).unwrap()
    }

    /// If a group blocks the key of `request`, that key and the earlier ones admit no new members for a while.
    fn reserve_for_writer(&mut self, request: &Request, waits: bool) {
        let (now, wall) = (self.now, self.wall());
        let is_shared = self
            .records
            .get(&request.key)
            .is_some_and(|record| record.is_blocked_by_group(now, request.lock_delay));
        if waits && is_shared {
            self.records
                .range_mut(..=request.key)
                .for_each(|(_, record)| record.block_new_members(now, wall, request.waits));
        }
    }

    pub(super) fn renew(&mut self, request: &Request) -> Renewed {
        if self.modes[request.owner] != Mode::Exclusive {
            return self.renew_shared(request);
        }
        let (now, wall) = (self.now, self.wall());
        match self.records.get_mut(&request.key) {
            Some(record)
                if record.holder == Some(HolderId::One(request.owner)) && record.expires_at > Some(now) =>
            {
                if record.expires_at < Some(now + request.ttl) {
                    record.expires_at = Some(now + request.ttl);
                    record.idle_from = wall + request.ttl;
                }
                if let Some(floor) = request.token_floor {
                    record.token = record.token.max(floor + u64::from(request.tokens) - 1);
                }
                Renewed::Renewed { remaining: ms(record.expires_at.unwrap_or(0) - now) }
            }
            _ => Renewed::Lost,
        }
    }

    pub(super) fn release(&mut self, request: &Request, keep: Option<u64>) -> Released {
        if self.modes[request.owner] != Mode::Exclusive {
            return self.release_shared(request, keep);
        }
        let (now, wall, me) = (self.now, self.wall(), Some(HolderId::One(request.owner)));
        let Some(record) = self.records.get_mut(&request.key) else { return Released::NotHeld };
        if record.holder != me {
            let was_the_last = record.holder.is_none() && record.previous_holder == me;
            return if was_the_last { Released::AlreadyReleased } else { Released::NotHeld };
        }
        let kept = keep
            .map(|keep| record.granted_at + keep)
            .filter(|until| *until > now && record.expires_at > Some(now));
        record.previous_holder = record.holder.take();
        record.expires_at = kept;
        record.idle_from = wall + kept.map_or(0, |until| until - now);
        Released::Released
    }

    pub(super) fn force(&mut self, key: usize, token: FencingToken) -> Forced {
        let wall = self.wall();
        match self.records.get_mut(&key) {
            Some(record) if record.token == token.get() && record.expires_at.is_some() => {
                record.previous_holder = record.holder.take().or(record.previous_holder);
                record.expires_at = None;
                record.token += 1;
                record.idle_from = wall;
                if let Some(group) = &mut record.group {
                    group.force_release_all();
                }
                Forced::Released
            }
            _ => Forced::StaleToken,
        }
    }

    pub(super) fn collect(&mut self, retention: u64) -> usize {
        let (now, wall, before) = (self.now, self.wall(), self.records.len());
        self.records.retain(|_, record| {
            record.expires_at > Some(now) || record.idle_from + retention > wall || record.window_end > wall
        });
        before - self.records.len()
    }

    pub(super) fn state(&self, key: usize) -> Option<(FencingToken, RecordState)> {
        let record = self.records.get(&key)?;
        let left = ms(record.expires_at.unwrap_or(0).saturating_sub(self.now));
        let state = match (&record.group, record.holder) {
            _ if left.is_zero() => RecordState::Free,
            (Some(group), _) => group.state(self.now),
            (None, Some(_)) => RecordState::Held {
                remaining: left,
                age: ms(self.now - record.granted_at),
                holder: Arc::default(),
            },
            (None, None) => RecordState::Kept { remaining: left },
        };
        Some((token(record.token), state))
    }
}

pub(super) fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(super) fn token(number: u64) -> FencingToken {
    FencingToken::new(number)
}
