//! The model of keys that a group of readers or permit holders shares.

use std::collections::BTreeSet;
use std::num::NonZeroU32;
use std::sync::Arc;

use lockattr::lease::{Holder, Mode, RecordState};
use lockattr::store::custom::{Acquired, Released, Renewed, TakenReason};

use super::reference::{HolderId, Model, ModelRecord, Request, ms, token};

/// How long a waiting exclusive request blocks new members at most, in milliseconds.
const WRITER_RESERVATION: u64 = 2_500;

/// The owners that share a key.
#[derive(Clone, Debug)]
pub(super) struct Group {
    id: u64,
    mode: Mode,
    /// No new member is admitted until this time.
    blocked_until: u64,
    slots: Vec<Slot>,
    former_owners: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
struct Slot {
    /// `None` if the owner has released, and only its minimum hold remains.
    owner: Option<usize>,
    token: u64,
    expires_at: u64,
    granted_at: u64,
}

impl Slot {
    /// When the slot becomes free for a request whose lock delay is `delay`.
    fn free_at(&self, delay: u64) -> u64 {
        self.expires_at + if self.owner.is_some() { delay } else { 0 }
    }
}

impl Group {
    /// One of the holders, if any remain.
    pub(super) fn any_holder(&self) -> Option<Arc<Holder>> {
        self.slots.iter().any(|slot| slot.owner.is_some()).then(Arc::default)
    }

    /// Force-releases all leases.
    pub(super) fn force_release_all(&mut self) {
        self.former_owners.extend(self.slots.drain(..).filter_map(|slot| slot.owner));
    }

    pub(super) fn state(&self, now: u64) -> RecordState {
        let live = |slot: &&Slot| slot.owner.is_some() && slot.expires_at > now;
        let holders: Vec<_> = self.slots.iter().filter(live).map(|_| Arc::default()).collect();
        let remaining = ms(self.slots.iter().map(|slot| slot.expires_at).max().unwrap_or(0) - now);
        if holders.is_empty() {
            RecordState::Kept { remaining }
        } else {
            RecordState::Shared { remaining, mode: self.mode, holders }
        }
    }
}

impl ModelRecord {
    /// Updates the record's holder and expiry after its group has changed.
    fn sync_with_group(&mut self, now: u64, wall: u64) {
        let Some(group) = &self.group else { return };
        let (who, end) = (HolderId::Group(group.id), group.slots.iter().map(|slot| slot.expires_at).max());
        if end.is_none() || self.holder != Some(who) {
            self.previous_holder = self.holder.or(self.previous_holder);
        }
        self.holder = end.map(|_| who);
        self.expires_at = end;
        self.idle_from = wall + end.unwrap_or(0).saturating_sub(now);
    }

    /// Blocks new members for a while, because an exclusive request waits for `waits`.
    pub(super) fn block_new_members(&mut self, now: u64, wall: u64, waits: u64) {
        let Some(group) = &mut self.group else { return };
        let reservation = waits.min(WRITER_RESERVATION);
        // Do not extend the reservation while more than half of it remains.
        if group.blocked_until < now + reservation / 2 {
            group.blocked_until = now + reservation;
            self.sync_with_group(now, wall);
        }
    }

    /// Whether a group blocks an exclusive request.
    pub(super) fn is_blocked_by_group(&self, now: u64, delay: u64) -> bool {
        self.group.as_ref().is_some_and(|group| group.slots.iter().any(|slot| slot.free_at(delay) > now))
    }
}

impl Model {
    pub(super) fn acquire_shared(&mut self, request: &Request, mode: Mode) -> Acquired {
        let (now, wall) = (self.now, self.wall());
        self.last_group_id += 1;
        let number = self.last_group_id;
        let record = self.records.get(&request.key).cloned();

        if let Some(ModelRecord { group: Some(group), .. }) = &record {
            if let Some(slot) = group.slots.iter().find(|slot| slot.owner == Some(request.owner)) {
                let remaining = ms(slot.expires_at.saturating_sub(now));
                let is_expired = remaining.is_zero();
                return if is_expired {
                    Acquired::Spent
                } else {
                    Acquired::granted(token(slot.token), remaining)
                };
            }
            if group.former_owners.contains(&request.owner) {
                return Acquired::Spent;
            }

            let left: Vec<_> =
                group.slots.iter().map(|slot| slot.free_at(request.lock_delay).saturating_sub(now)).collect();
            let occupied: Vec<_> = left.into_iter().filter(|left| *left > 0).collect();
            let held = |left| Acquired::taken(ms(left), group.any_holder(), TakenReason::Busy);
            if !occupied.is_empty() && (group.mode == Mode::Shared) != (mode == Mode::Shared) {
                return Acquired::other_mode(group.mode, group.any_holder());
            }
            if group.blocked_until > now {
                return held(group.blocked_until - now);
            }
            if matches!(mode, Mode::Permits(max) if occupied.len() >= max.get() as usize) {
                return held(occupied.into_iter().min().unwrap_or(0));
            }
        } else if let Some(record) = &record
            && let Some(rejection) = record.existing_response(request, now)
        {
            return rejection;
        }

        let mut record = record.unwrap_or_default();
        let (first, last) = record.tokens(request, wall);
        let mut group = record.group.take().unwrap_or(Group {
            id: number,
            mode,
            blocked_until: 0,
            slots: Vec::new(),
            former_owners: BTreeSet::new(),
        });

        let (expired, mut staying): (Vec<_>, Vec<_>) =
            group.slots.into_iter().partition(|slot| slot.free_at(request.lock_delay) <= now);
        if staying.is_empty() {
            group.mode = mode;
        }
        group.former_owners.extend(expired.into_iter().filter_map(|slot| slot.owner));
        staying.push(Slot {
            owner: Some(request.owner),
            token: first,
            expires_at: now + request.ttl,
            granted_at: now,
        });
        group.slots = staying;

        (record.group, record.token, record.granted_at) = (Some(group), last, now);
        record.sync_with_group(now, wall);
        self.records.insert(request.key, record);
        Acquired::granted(token(first), ms(request.ttl))
    }

    pub(super) fn renew_shared(&mut self, request: &Request) -> Renewed {
        let (now, wall) = (self.now, self.wall());
        let Some(record) = self.records.get_mut(&request.key) else { return Renewed::Lost };
        let slots = record.group.iter_mut().flat_map(|group| &mut group.slots);
        let Some(slot) =
            slots.into_iter().find(|slot| slot.owner == Some(request.owner) && slot.expires_at > now)
        else {
            return Renewed::Lost;
        };
        slot.expires_at = slot.expires_at.max(now + request.ttl);
        let remaining = ms(slot.expires_at - now);
        record.sync_with_group(now, wall);
        Renewed::Renewed { remaining }
    }

    pub(super) fn release_shared(&mut self, request: &Request, keep: Option<u64>) -> Released {
        let (now, wall) = (self.now, self.wall());
        let Some(record) = self.records.get_mut(&request.key) else { return Released::NotHeld };
        let Some(group) = &mut record.group else { return Released::NotHeld };
        let Some(index) = group.slots.iter().position(|slot| slot.owner == Some(request.owner)) else {
            let has_left = group.former_owners.contains(&request.owner);
            return if has_left { Released::AlreadyReleased } else { Released::NotHeld };
        };
        let mut slot = group.slots.remove(index);
        group.former_owners.insert(request.owner);
        let kept =
            keep.map(|keep| slot.granted_at + keep).filter(|until| *until > now && slot.expires_at > now);
        if let Some(until) = kept {
            (slot.owner, slot.expires_at) = (None, until);
            group.slots.push(slot);
        }
        record.sync_with_group(now, wall);
        Released::Released
    }
}

pub(super) fn permits(max: u32) -> Mode {
    Mode::Permits(NonZeroU32::new(max).unwrap())
}
