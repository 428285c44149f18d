//! Keys with several holders at once: readers, or as many holders as there are permits.
//!
//! To a request for the key alone, such a group looks like one holder. The record has an owner that no caller uses, its
//! lease lasts as long as the longest lease of a member, and its token is the last one given out. The holder's label
//! lists the members. So a store handles exclusive leases only, and this module decides what a member may do.
//!
//! Invariant: as in `rules::ops`, a step depends only on the record, the request and one reading of the clocks.

pub(crate) mod aging;
pub(crate) mod text;

use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

use super::clock::Reading;
use super::entry::Entry;
use crate::lease::{Acquired, FencingToken, Holder, Lease, Mode, Owner, RecordState, Released, Renewed};
use crate::time::Moment;

/// A waiting writer keeps new members out for this long after each of its requests, or for as long as it waits, if that
/// is shorter. It asks again within a second. If it has given up, other callers wait no longer than this.
const TURN: Duration = Duration::from_millis(2_500);
/// How many former members are remembered, so that a late request of theirs gets nothing.
const MOST_GONE: usize = 16;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    owner: Owner,
    mode: Mode,
    /// Nobody is let in before this moment, because another caller waits for the key alone.
    turn: Moment,
    /// The members that have not left. The leases of some may have expired.
    members: Vec<Member>,
    gone: Vec<Owner>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member {
    /// `None` if the member has left and a minimum hold keeps its place.
    owner: Option<Owner>,
    /// The first token of its block.
    token: u64,
    expires: Moment,
    /// The longest time from now to `expires` while the clock runs forward.
    ttl: Duration,
    granted: Moment,
    holder: Arc<Holder>,
}

impl Member {
    /// How much longer its place is not free for `lease`.
    fn keeps_out(&self, lease: &Lease, now: Moment) -> Duration {
        let delay = if self.owner.is_some() { lease.lock_delay } else { Duration::ZERO };
        now.until(self.expires + delay)
    }
}

impl Group {
    pub(super) fn new(lease: &Lease) -> Self {
        // As random as the first member's owner, and no caller knows it.
        let owner = Owner::from_uuid(Uuid::from_u128(!lease.owner.as_uuid().as_u128()));
        Self { owner, mode: lease.mode, turn: Moment::default(), members: Vec::new(), gone: Vec::new() }
    }

    /// The group that holds the record, or that was the last to hold it.
    pub(super) fn of(entry: &Entry, now: Moment) -> Option<Self> {
        let mut group = text::read(&entry.holder.label)?;
        if entry.owner.or(entry.last_owner) != Some(group.owner) {
            // A caller gave its own lease a label that looks like a group's.
            return None;
        }
        if let Some(end) = entry.expires {
            // The group's lease may have been cut short, because its clock ended with a reboot.
            for member in &mut group.members {
                member.expires = member.expires.min(end).min(now + member.ttl);
            }
        } else {
            // The group's lease may have been ended by force.
            let members = std::mem::take(&mut group.members);
            members.iter().filter_map(|member| member.owner).for_each(|owner| group.forget(owner));
        }
        Some(group)
    }

    fn forget(&mut self, owner: Owner) {
        self.gone.push(owner);
        let surplus = self.gone.len().saturating_sub(MOST_GONE);
        self.gone.drain(..surplus);
    }

    fn holders(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.owner.is_some())
    }

    fn first(&self) -> Option<Arc<Holder>> {
        self.holders().next().map(|member| Arc::clone(&member.holder))
    }

    fn position(&self, owner: Owner) -> Option<usize> {
        self.members.iter().position(|member| member.owner == Some(owner))
    }

    /// The answer to `lease`, unless the lease is to be granted anew.
    pub(super) fn refusal(&self, lease: &Lease, now: Moment) -> Option<Acquired> {
        if let Some(at) = self.position(lease.owner) {
            let Member { token, expires, .. } = self.members[at];
            let remaining = now.until(expires);
            let token = FencingToken::new(token);
            let is_over = remaining.is_zero();
            return Some(if is_over { Acquired::Spent } else { Acquired::Granted { token, remaining } });
        }
        if self.gone.contains(&lease.owner) {
            return Some(Acquired::Spent);
        }
        let places = self.members.iter().map(|member| member.keeps_out(lease, now));
        let taken: Vec<_> = places.filter(|left| !left.is_zero()).collect();
        let holder = self.first();
        if !taken.is_empty() && self.mode != lease.mode {
            return Some(Acquired::OtherMode { mode: self.mode, holder });
        }
        let turn = now.until(self.turn);
        // A time further away than this was set before the clock went back.
        if !turn.is_zero() && turn <= TURN {
            return Some(Acquired::Taken { remaining: turn, holder, queued: false });
        }
        let Mode::Permits(most) = lease.mode else { return None };
        if taken.len() < usize::try_from(most.get()).unwrap_or(usize::MAX) {
            return None;
        }
        let remaining = taken.into_iter().min().unwrap_or_default();
        Some(Acquired::Taken { remaining, holder, queued: false })
    }

    /// Adds a member, and removes those whose places are free for it.
    pub(super) fn let_in(&mut self, lease: &Lease, token: u64, now: Moment) {
        self.mode = lease.mode;
        let is_over = |member: &Member| member.keeps_out(lease, now).is_zero();
        let (over, staying) = std::mem::take(&mut self.members).into_iter().partition::<Vec<_>, _>(is_over);
        self.members = staying;
        over.iter().filter_map(|member| member.owner).for_each(|owner| self.forget(owner));
        self.members.push(Member {
            owner: Some(lease.owner),
            token,
            expires: now + lease.ttl,
            ttl: lease.ttl,
            granted: now,
            holder: Arc::clone(&lease.holder),
        });
    }

    /// Lets nobody in for a while, because a caller that `waits` this long wants the key alone.
    fn let_nobody_in(mut self, entry: &mut Entry, waits: Duration, at: Reading) {
        let turn = waits.min(TURN);
        // Not at every attempt: each write delays the members' renewals.
        if !(turn / 2..=TURN).contains(&at.now.until(self.turn)) {
            self.turn = at.now + turn;
            self.save(entry, at);
        }
    }

    /// Writes the group into the record, as the single holder that others see.
    pub(super) fn save(self, entry: &mut Entry, at: Reading) {
        if let Some(end) = self.members.iter().map(|member| member.expires).max() {
            if entry.owner != Some(self.owner) {
                entry.last_owner = entry.owner.or(entry.last_owner);
                entry.owner = Some(self.owner);
            }
            entry.expires = Some(end);
            entry.ttl = self.members.iter().map(|member| member.ttl).max().unwrap_or_default();
            entry.idle_since = at.wall.saturating_add(at.now.until(end));
        } else {
            entry.free(at);
        }
        let first = self.first().unwrap_or_default();
        entry.holder = Arc::new(Holder::new(first.host.clone(), first.pid, text::write(&self)));
    }
}

/// `entry` must be settled.
pub(crate) fn renew(entry: &mut Entry, lease: &Lease, at: Reading) -> Renewed {
    let Some(mut group) = Group::of(entry, at.now) else { return Renewed::Lost };
    let Some(index) = group.position(lease.owner) else { return Renewed::Lost };
    let member = &mut group.members[index];
    if member.expires <= at.now {
        return Renewed::Lost;
    }
    let moved = at.now + lease.ttl;
    if moved > member.expires {
        (member.expires, member.ttl) = (moved, lease.ttl);
    }
    let remaining = at.now.until(member.expires);
    group.save(entry, at);
    Renewed::Renewed { remaining }
}

/// `entry` must be settled.
pub(crate) fn release(entry: &mut Entry, lease: &Lease, keep: Option<Duration>, at: Reading) -> Released {
    let Some(mut group) = Group::of(entry, at.now) else { return Released::NotHeld };
    let Some(index) = group.position(lease.owner) else {
        let has_left = group.gone.contains(&lease.owner);
        return if has_left { Released::AlreadyReleased } else { Released::NotHeld };
    };
    let mut member = group.members.remove(index);
    group.forget(lease.owner);
    if let Some(keep) = keep.filter(|_| member.expires > at.now) {
        let kept = at.now.until(member.granted + keep).min(keep);
        if !kept.is_zero() {
            (member.owner, member.expires, member.ttl) = (None, at.now + kept, kept);
            group.members.push(member);
        }
    }
    group.save(entry, at);
    Released::Released
}

pub(crate) fn is_group(holder: &Holder) -> bool {
    text::is_group(&holder.label)
}

pub(crate) fn is_member(entry: &Entry, owner: Owner, now: Moment) -> bool {
    Group::of(entry, now).is_some_and(|group| group.position(owner).is_some())
}

/// How many permits are unavailable to `lease`.
pub(crate) fn permits_in_use(entry: &Entry, lease: &Lease, now: Moment) -> usize {
    let members = Group::of(entry, now).map(|group| group.members).unwrap_or_default();
    members.iter().filter(|member| !member.keeps_out(lease, now).is_zero()).count()
}

/// Whether only minimum holds keep its places.
pub(crate) fn is_kept(entry: &Entry) -> bool {
    text::read(&entry.holder.label)
        .is_some_and(|group| entry.owner == Some(group.owner) && group.holders().next().is_none())
}

/// Whether a minimum hold keeps one of its places.
#[cfg(any(test, feature = "redis"))]
pub(crate) fn keeps_a_place(entry: &Entry, now: Moment) -> bool {
    let is_kept = |member: &Member| member.owner.is_none() && member.expires > now;
    Group::of(entry, now).is_some_and(|group| group.members.iter().any(is_kept))
}

/// Whether a permit was returned between the two while others are still in use.
pub(crate) fn frees_a_place(before: &Holder, after: &Holder) -> bool {
    left(before, after).is_some_and(|group| matches!(group.mode, Mode::Permits(_)))
}

/// Whether a member has left between the two while others stay.
#[cfg(any(test, feature = "redis"))]
pub(crate) fn leaves(before: &Holder, after: &Holder) -> bool {
    left(before, after).is_some()
}

/// The group that a member has left between the two.
fn left(before: &Holder, after: &Holder) -> Option<Group> {
    let (before, after) = text::read(&before.label).zip(text::read(&after.label))?;
    (before.members.len() > after.members.len()).then_some(after)
}

/// Whether a caller that waits for a permit may have one now.
#[cfg(any(test, feature = "sqlite-system"))]
pub(crate) fn has_place(entry: &Entry, now: Moment) -> bool {
    Group::of(entry, now).is_some_and(|group| {
        let taken = group.members.iter().filter(|member| member.expires > now).count();
        let Mode::Permits(most) = group.mode else { return false };
        now >= group.turn && taken < usize::try_from(most.get()).unwrap_or(usize::MAX)
    })
}

/// Returns whether a group keeps `lease` waiting, if that asks for the key alone and will ask again. In that case the
/// group lets nobody in for a while.
pub(crate) fn wait_for_turn(entry: &mut Entry, lease: &Lease, at: Reading) -> bool {
    if lease.waits.is_zero() || lease.mode != Mode::Exclusive {
        return false;
    }
    let Some(group) = Group::of(entry, at.now) else { return false };
    // The window of its `once_per` may be what keeps it waiting.
    let keeps_out = group.members.iter().any(|member| !member.keeps_out(lease, at.now).is_zero());
    if keeps_out {
        group.let_nobody_in(entry, lease.waits, at);
    }
    keeps_out
}

/// The same for an earlier key of a request for several keys that a group keeps waiting. If readers came and went on
/// each key, all of them would hardly ever be free at once.
pub(crate) fn wait_beside(entry: &mut Entry, waits: Duration, at: Reading) {
    if let Some(group) = Group::of(entry, at.now) {
        group.let_nobody_in(entry, waits, at);
    }
}

/// Both, for `leases` that were refused because of the one at `refused`. Each lease has its record.
pub(crate) fn wait_for_turns(records: &mut [Entry], leases: &[Lease], refused: usize, at: Reading) {
    let waits = leases[refused].waits;
    if wait_for_turn(&mut records[refused], &leases[refused], at) {
        for index in reserved(leases, refused) {
            wait_beside(&mut records[index], waits, at);
        }
    }
}

/// The indexes of the keys that come before the one at `refused`. A member of its group may be waiting for one of the
/// others. It would then wait for the writer, and the writer for it.
pub(crate) fn reserved(leases: &[Lease], refused: usize) -> impl Iterator<Item = usize> {
    (0..leases.len()).filter(move |&index| (leases[index].rank, index) < (leases[refused].rank, refused))
}

/// The state that people see of a group's record; `None` if no group holds it.
pub(crate) fn state(entry: &Entry, now: Moment) -> Option<RecordState> {
    let group = Group::of(entry, now)?;
    let live = |member: &&Member| member.expires > now;
    let holders: Vec<_> = group.holders().filter(live).map(|member| Arc::clone(&member.holder)).collect();
    let remaining = group.members.iter().map(|member| now.until(member.expires)).max()?;
    Some(if holders.is_empty() {
        RecordState::Kept { remaining }
    } else {
        RecordState::Shared { remaining, mode: group.mode, holders }
    })
}

/// The holder that an answer names. For a group this is one of its members; the rest of the label is for the store
/// alone.
pub(crate) fn holder(holder: &Arc<Holder>) -> Option<Arc<Holder>> {
    text::read(&holder.label).map_or_else(|| Some(Arc::clone(holder)), |group| group.first())
}
