//! A reference model of the records, written from the store contract. Times are milliseconds since the start.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lockattr::lease::{Acquired, AcquiredMany, FencingToken, Forced, Mode, RecordState, Released, Renewed};

use super::EPOCH;
use super::shares::Group;

#[derive(Clone, Debug)]
pub(super) struct Ask {
    pub(super) key: usize,
    pub(super) owner: usize,
    pub(super) ttl: u64,
    pub(super) delay: u64,
    pub(super) tokens: u16,
    pub(super) floor: Option<u64>,
    /// The length and the offset of the `once_per` windows.
    pub(super) once: Option<(u64, u64)>,
    /// How long the caller will keep retrying.
    pub(super) waits: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Who {
    One(usize),
    /// A group of owners that share the key, identified by its ID.
    Group(u64),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    pub(super) holder: Option<Who>,
    pub(super) last: Option<Who>,
    pub(super) token: u64,
    /// The end of the holder's lease, or of the minimum hold.
    pub(super) end: Option<u64>,
    pub(super) granted: u64,
    window_end: u64,
    pub(super) idle_from: u64,
    /// The owners that share the key, or shared it last.
    pub(super) group: Option<Group>,
}

/// The end of the window that contains `wall`.
fn window_end(request: &Ask, wall: u64) -> Option<u64> {
    let (once, offset) = request.once?;
    Some(((wall - offset) / once + 1) * once + offset)
}

impl Known {
    /// The response to an exclusive request, or to a shared one if no group has the key. `None` means a new grant.
    pub(super) fn refusal(&self, request: &Ask, now: u64) -> Option<Acquired> {
        let (wall, me) = (EPOCH + now, Some(Who::One(request.owner)));
        let left = self.end.unwrap_or(0).saturating_sub(now);
        if self.holder == me && left > 0 {
            let token = token(self.token + 1 - u64::from(request.tokens));
            return Some(Acquired::Granted { token, remaining: ms(left) });
        }
        if self.holder == me || self.last == me {
            return Some(Acquired::Spent);
        }
        // The lock delay does not apply to minimum holds, even if they are all that is left of a group.
        let is_held =
            self.holder.is_some() && self.group.as_ref().is_none_or(|group| group.first().is_some());
        let delay = if is_held { request.delay } else { 0 };
        let left = (self.end.unwrap_or(0) + delay).saturating_sub(now);
        let window = window_end(request, EPOCH + self.granted)
            .filter(|end| *end == window_end(request, wall).unwrap());
        let remaining = if left > 0 { left } else { window.map_or(0, |end| end - wall) };
        let holder = match &self.group {
            Some(group) => group.first(),
            None => Some(Arc::default()),
        };
        let holder = holder.filter(|_| self.holder.is_some() && left > 0);
        (remaining > 0).then(|| Acquired::Taken { remaining: ms(remaining), holder, queued: false })
    }

    /// The first and the last token of a new grant.
    pub(super) fn tokens(&self, request: &Ask, wall: u64) -> (u64, u64) {
        let first = (self.token + 1).max(wall * 1000).max(request.floor.unwrap_or(0));
        (first, first + u64::from(request.tokens) - 1)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Book {
    pub(super) now: u64,
    pub(super) records: BTreeMap<usize, Known>,
    pub(super) groups: u64,
    /// The mode of each owner.
    pub(super) modes: Vec<Mode>,
}

impl Book {
    pub(super) fn wall(&self) -> u64 {
        EPOCH + self.now
    }

    pub(super) fn acquire(&mut self, request: &Ask) -> Acquired {
        let mode = self.modes[request.owner];
        if mode != Mode::Exclusive {
            // Only exclusive leases have windows.
            return self.share(&Ask { once: None, ..request.clone() }, mode);
        }
        let (now, wall) = (self.now, self.wall());
        if let Some(record) = self.records.get_mut(&request.key)
            && let Some(rejection) = record.refusal(request, now)
        {
            let is_held = matches!(rejection, Acquired::Taken { .. });
            if is_held && request.waits > 0 && record.is_shared_beyond(now, request.delay) {
                record.shut(now, wall, request.waits);
            }
            return rejection;
        }
        let record = self.records.get(&request.key).cloned().unwrap_or_default();
        let (first, last) = record.tokens(request, wall);
        let window_end = window_end(request, wall).unwrap_or(0);
        let granted = Known {
            holder: Some(Who::One(request.owner)),
            last: record.holder.or(record.last),
            token: last,
            end: Some(now + request.ttl),
            granted: now,
            window_end: record.window_end.max(window_end),
            idle_from: wall + request.ttl,
            group: None,
        };
        self.records.insert(request.key, granted);
        Acquired::Granted { token: token(first), remaining: ms(request.ttl) }
    }

    pub(super) fn acquire_both(&mut self, requests: &[Ask; 2]) -> AcquiredMany {
        let before = self.records.clone();
        let (mut tokens, mut shortest) = (Vec::new(), Duration::MAX);
        for (index, request) in requests.iter().enumerate() {
            let rejection = match self.acquire(request) {
                Acquired::Granted { token, remaining } => {
                    tokens.push(token);
                    shortest = shortest.min(remaining);
                    continue;
                }
                Acquired::Taken { remaining, holder, .. } => AcquiredMany::Taken { index, remaining, holder },
                Acquired::OtherMode { mode, holder } => AcquiredMany::OtherMode { index, mode, holder },
                _ => AcquiredMany::Spent { index },
            };
            self.records = before;
            for request in requests {
                self.release(request, None);
            }
            let is_exclusive = self.modes[request.owner] == Mode::Exclusive;
            let waits = is_exclusive && request.waits > 0 && matches!(rejection, AcquiredMany::Taken { .. });
            self.wait(request, waits);
            return rejection;
        }
        AcquiredMany::Granted { tokens, remaining: shortest }
    }

    /// If a group blocks the key of `request`, that key and the earlier ones admit no new members for a while.
    fn wait(&mut self, request: &Ask, waits: bool) {
        let (now, wall) = (self.now, self.wall());
        let is_shared =
            self.records.get(&request.key).is_some_and(|record| record.is_shared_beyond(now, request.delay));
        if waits && is_shared {
            self.records
                .range_mut(..=request.key)
                .for_each(|(_, record)| record.shut(now, wall, request.waits));
        }
    }

    pub(super) fn renew(&mut self, request: &Ask) -> Renewed {
        if self.modes[request.owner] != Mode::Exclusive {
            return self.renew_share(request);
        }
        let (now, wall) = (self.now, self.wall());
        match self.records.get_mut(&request.key) {
            Some(record) if record.holder == Some(Who::One(request.owner)) && record.end > Some(now) => {
                if record.end < Some(now + request.ttl) {
                    record.end = Some(now + request.ttl);
                    record.idle_from = wall + request.ttl;
                }
                if let Some(floor) = request.floor {
                    record.token = record.token.max(floor + u64::from(request.tokens) - 1);
                }
                Renewed::Renewed { remaining: ms(record.end.unwrap_or(0) - now) }
            }
            _ => Renewed::Lost,
        }
    }

    pub(super) fn release(&mut self, request: &Ask, keep: Option<u64>) -> Released {
        if self.modes[request.owner] != Mode::Exclusive {
            return self.release_share(request, keep);
        }
        let (now, wall, me) = (self.now, self.wall(), Some(Who::One(request.owner)));
        let Some(record) = self.records.get_mut(&request.key) else { return Released::NotHeld };
        if record.holder != me {
            let was_the_last = record.holder.is_none() && record.last == me;
            return if was_the_last { Released::AlreadyReleased } else { Released::NotHeld };
        }
        let kept =
            keep.map(|keep| record.granted + keep).filter(|until| *until > now && record.end > Some(now));
        record.last = record.holder.take();
        record.end = kept;
        record.idle_from = wall + kept.map_or(0, |until| until - now);
        Released::Released
    }

    pub(super) fn force(&mut self, key: usize, token: FencingToken) -> Forced {
        let wall = self.wall();
        match self.records.get_mut(&key) {
            Some(record) if record.token == token.get() && record.end.is_some() => {
                record.last = record.holder.take().or(record.last);
                record.end = None;
                record.token += 1;
                record.idle_from = wall;
                if let Some(group) = &mut record.group {
                    group.end();
                }
                Forced::Released
            }
            _ => Forced::Changed,
        }
    }

    pub(super) fn collect(&mut self, retention: u64) -> usize {
        let (now, wall, before) = (self.now, self.wall(), self.records.len());
        self.records.retain(|_, record| {
            record.end > Some(now) || record.idle_from + retention > wall || record.window_end > wall
        });
        before - self.records.len()
    }

    pub(super) fn state(&self, key: usize) -> Option<(FencingToken, RecordState)> {
        let record = self.records.get(&key)?;
        let left = ms(record.end.unwrap_or(0).saturating_sub(self.now));
        let state = match (&record.group, record.holder) {
            _ if left.is_zero() => RecordState::Free,
            (Some(group), _) => group.state(self.now),
            (None, Some(_)) => RecordState::Held {
                remaining: left,
                age: ms(self.now - record.granted),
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
