//! The model of keys that a group of readers or permit holders shares.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use lockattr::lease::{Acquired, Holder, Mode, RecordState, Released, Renewed};

use super::book::{Ask, Book, Known, Who, ms, token};

/// How long a waiting exclusive request blocks new members at most, in milliseconds.
const TURN: u64 = 2_500;

/// The owners that share a key.
#[derive(Clone, Debug)]
pub(super) struct Group {
    number: u64,
    mode: Mode,
    /// No new member is admitted until this time.
    shut: u64,
    places: Vec<Place>,
    gone: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
struct Place {
    /// `None` if the owner has released, and only its minimum hold remains.
    owner: Option<usize>,
    token: u64,
    end: u64,
    granted: u64,
}

impl Place {
    /// When the slot becomes free for a request whose lock delay is `delay`.
    fn free_at(&self, delay: u64) -> u64 {
        self.end + if self.owner.is_some() { delay } else { 0 }
    }
}

impl Group {
    /// One of the holders, if any remain.
    pub(super) fn first(&self) -> Option<Arc<Holder>> {
        self.places.iter().any(|slot| slot.owner.is_some()).then(Arc::default)
    }

    /// Force-releases all leases.
    pub(super) fn end(&mut self) {
        self.gone.extend(self.places.drain(..).filter_map(|slot| slot.owner));
    }

    pub(super) fn state(&self, now: u64) -> RecordState {
        let live = |slot: &&Place| slot.owner.is_some() && slot.end > now;
        let holders: Vec<_> = self.places.iter().filter(live).map(|_| Arc::default()).collect();
        let remaining = ms(self.places.iter().map(|slot| slot.end).max().unwrap_or(0) - now);
        if holders.is_empty() {
            RecordState::Kept { remaining }
        } else {
            RecordState::Shared { remaining, mode: self.mode, holders }
        }
    }
}

impl Known {
    /// Updates the record's holder and expiry after its group has changed.
    fn has_changed(&mut self, now: u64, wall: u64) {
        let Some(group) = &self.group else { return };
        let (who, end) = (Who::Group(group.number), group.places.iter().map(|slot| slot.end).max());
        if end.is_none() || self.holder != Some(who) {
            self.last = self.holder.or(self.last);
        }
        self.holder = end.map(|_| who);
        self.end = end;
        self.idle_from = wall + end.unwrap_or(0).saturating_sub(now);
    }

    /// Blocks new members for a while, because an exclusive request waits for `waits`.
    pub(super) fn shut(&mut self, now: u64, wall: u64, waits: u64) {
        let Some(group) = &mut self.group else { return };
        let reservation = waits.min(TURN);
        // Do not extend the reservation while more than half of it remains.
        if group.shut < now + reservation / 2 {
            group.shut = now + reservation;
            self.has_changed(now, wall);
        }
    }

    /// Whether a group blocks an exclusive request.
    pub(super) fn is_shared_beyond(&self, now: u64, delay: u64) -> bool {
        self.group.as_ref().is_some_and(|group| group.places.iter().any(|slot| slot.free_at(delay) > now))
    }
}

impl Book {
    pub(super) fn share(&mut self, request: &Ask, mode: Mode) -> Acquired {
        let (now, wall) = (self.now, self.wall());
        self.groups += 1;
        let number = self.groups;
        let record = self.records.get(&request.key).cloned();
        if let Some(Known { group: Some(group), .. }) = &record {
            if let Some(slot) = group.places.iter().find(|slot| slot.owner == Some(request.owner)) {
                let remaining = ms(slot.end.saturating_sub(now));
                let is_expired = remaining.is_zero();
                return if is_expired {
                    Acquired::Spent
                } else {
                    Acquired::Granted { token: token(slot.token), remaining }
                };
            }
            if group.gone.contains(&request.owner) {
                return Acquired::Spent;
            }
            let left: Vec<_> =
                group.places.iter().map(|slot| slot.free_at(request.delay).saturating_sub(now)).collect();
            let occupied: Vec<_> = left.into_iter().filter(|left| *left > 0).collect();
            let held = |left| Acquired::Taken { remaining: ms(left), holder: group.first(), queued: false };
            if !occupied.is_empty() && group.mode != mode {
                return Acquired::OtherMode { mode: group.mode, holder: group.first() };
            }
            if group.shut > now {
                return held(group.shut - now);
            }
            if matches!(mode, Mode::Permits(max) if occupied.len() >= max.get() as usize) {
                return held(occupied.into_iter().min().unwrap_or(0));
            }
        } else if let Some(record) = &record
            && let Some(rejection) = record.refusal(request, now)
        {
            return rejection;
        }
        let mut record = record.unwrap_or_default();
        let (first, last) = record.tokens(request, wall);
        let mut group = record.group.take().unwrap_or(Group {
            number,
            mode,
            shut: 0,
            places: Vec::new(),
            gone: BTreeSet::new(),
        });
        group.mode = mode;
        let (expired, mut staying): (Vec<_>, Vec<_>) =
            group.places.into_iter().partition(|slot| slot.free_at(request.delay) <= now);
        group.gone.extend(expired.into_iter().filter_map(|slot| slot.owner));
        staying.push(Place {
            owner: Some(request.owner),
            token: first,
            end: now + request.ttl,
            granted: now,
        });
        group.places = staying;
        (record.group, record.token, record.granted) = (Some(group), last, now);
        record.has_changed(now, wall);
        self.records.insert(request.key, record);
        Acquired::Granted { token: token(first), remaining: ms(request.ttl) }
    }

    pub(super) fn renew_share(&mut self, request: &Ask) -> Renewed {
        let (now, wall) = (self.now, self.wall());
        let Some(record) = self.records.get_mut(&request.key) else { return Renewed::Lost };
        let slots = record.group.iter_mut().flat_map(|group| &mut group.places);
        let Some(slot) = slots.into_iter().find(|slot| slot.owner == Some(request.owner) && slot.end > now)
        else {
            return Renewed::Lost;
        };
        slot.end = slot.end.max(now + request.ttl);
        let remaining = ms(slot.end - now);
        record.has_changed(now, wall);
        Renewed::Renewed { remaining }
    }

    pub(super) fn release_share(&mut self, request: &Ask, keep: Option<u64>) -> Released {
        let (now, wall) = (self.now, self.wall());
        let Some(record) = self.records.get_mut(&request.key) else { return Released::NotHeld };
        let Some(group) = &mut record.group else { return Released::NotHeld };
        let Some(index) = group.places.iter().position(|slot| slot.owner == Some(request.owner)) else {
            let has_left = group.gone.contains(&request.owner);
            return if has_left { Released::AlreadyReleased } else { Released::NotHeld };
        };
        let mut slot = group.places.remove(index);
        group.gone.insert(request.owner);
        let kept = keep.map(|keep| slot.granted + keep).filter(|until| *until > now && slot.end > now);
        if let Some(until) = kept {
            (slot.owner, slot.end) = (None, until);
            group.places.push(slot);
        }
        record.has_changed(now, wall);
        Released::Released
    }
}

pub(super) fn permits(max: u32) -> Mode {
    Mode::Permits(NonZeroU32::new(max).unwrap())
}
