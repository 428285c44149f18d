//! The rules of a lock, written once for all stores: what becomes of the record of a key when something is asked of it.
//! `group` has the rules for several holders at once, `many` those for several keys, and `entry.rs` those of
//! time; `queue.rs` keeps the order of waiters.
//!
//! Invariant: a step depends only on the record, the request and one reading of the store's clocks. It does no I/O, and
//! says instead whom the store has to tell. After a step that fails, the record means the same as before.

mod many;
mod reopen;
mod shared;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::many::{acquire_many, release_many};
pub(crate) use self::reopen::Reopen;
pub(crate) use self::shared::{WaitBeside, WaitForTurn};
use super::clock::Reading;
use super::entry::{Entry, LARGEST_TOKEN};
use super::group;
use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Forced, Lease, Mode, Released, Remark, Renewed, Turn, Waiting};

/// What a store tells its watches after it has stored the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// To all: this key, or a place in it, is free, or will be earlier than waiters were told.
    Freed(Arc<str>),
    /// To all but the watch with this number: others have begun to wait for the key.
    Wanted(Arc<str>, u64),
    /// To the watch with this number: its owner has the key. If that watch is gone, the lease is released.
    Granted(u64, Turn),
}

/// What an answer relies on if nothing was written for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relies {
    Record,
    /// That the store's clock was read: it says how long a lease lasts.
    Time,
    /// That no earlier request of the owner can still arrive.
    Silence,
}

/// Something that is asked of one key.
pub(crate) trait Request: Copy + Send + Sync {
    type Answer: Send;

    /// The rule for this request.
    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Self::Answer, Option<News>), StoreError>;

    fn relies(_answer: &Self::Answer) -> Relies {
        Relies::Record
    }

    /// The answer while a transaction of the application pins the record. `None` if the request has to be repeated.
    fn while_pinned(self, _record: &Entry) -> Option<Self::Answer> {
        None
    }
}

/// Changes the record of a key as `request` asks for at this time.
pub(crate) fn step<R: Request>(
    record: &mut Entry,
    request: R,
    at: Reading,
) -> Result<(R::Answer, Option<News>), StoreError> {
    record.settle(at.now);
    request.decide(record, at)
}

/// Takes the key if it is free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acquire<'a>(pub(crate) &'a Lease);

impl Request for Acquire<'_> {
    type Answer = Acquired;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Acquired, Option<News>), StoreError> {
        let Self(lease) = self;
        if !record.is_live_for(lease.owner, at.now) {
            // This step may be made again, because another request was faster. What it said before is void.
            let _ = lease.take_remark();
        }
        if lease.mode != Mode::Exclusive {
            return Ok((shared::acquire(record, lease, at)?, None));
        }
        if let Some(refusal) = refusal(record, lease, at) {
            if let Acquired::Taken { .. } = refusal {
                group::wait_for_turn(record, lease, at);
            }
            return Ok((refusal, None));
        }
        let (first, last) = tokens(record, lease, at)?;
        if let Some(before) = record.owner.and_then(|_| group::holder(&record.holder)) {
            lease.remark(Remark::TakenOver(before));
        }
        record.last_owner = record.owner.or(record.last_owner);
        record.owner = Some(lease.owner);
        record.token = last;
        (record.expires, record.ttl) = (Some(at.now + lease.ttl), lease.ttl);
        (record.granted, record.granted_wall) = (at.now, at.wall);
        if let Some(left) = window_left(lease, at.wall, at.wall) {
            record.window_end = record.window_end.max(at.wall.saturating_add(left));
        }
        record.idle_since = at.wall.saturating_add(lease.ttl);
        record.holder = Arc::clone(&lease.holder);
        Ok((Acquired::Granted { token: FencingToken::new(first), remaining: lease.ttl }, None))
    }

    fn relies(answer: &Acquired) -> Relies {
        if matches!(answer, Acquired::Granted { .. }) { Relies::Time } else { Relies::Record }
    }

    /// The holder keeps the key until its transaction has ended, even if its lease has run out.
    fn while_pinned(self, record: &Entry) -> Option<Acquired> {
        record.owner.filter(|owner| *owner != self.0.owner)?;
        let (remaining, holder) = (Duration::ZERO, group::holder(&record.holder));
        Some(Acquired::Taken { remaining, holder, queued: false })
    }
}

/// The answer to `lease`, unless the lease is to be granted anew.
pub(crate) fn refusal(record: &Entry, lease: &Lease, at: Reading) -> Option<Acquired> {
    if record.is_live_for(lease.owner, at.now) {
        let first = record.token.saturating_sub(u64::from(lease.tokens.max(1)) - 1);
        let remaining = record.remaining(at.now);
        return Some(Acquired::Granted { token: FencingToken::new(first), remaining });
    }
    if record.owner == Some(lease.owner) || record.last_owner == Some(lease.owner) {
        return Some(Acquired::Spent);
    }
    let (blocked, holder) = match (record.owner, record.expires) {
        (Some(_), Some(expires)) if !group::is_kept(record) => {
            (at.now.until(expires + lease.lock_delay), group::holder(&record.holder))
        }
        _ => (record.remaining(at.now), None),
    };
    if !blocked.is_zero() {
        return Some(Acquired::Taken { remaining: blocked, holder, queued: false });
    }
    // A provisional lease that has expired belongs to a run that did not report its success.
    if lease.owner.is_provisional() && record.owner.is_some_and(|owner| owner.is_provisional()) {
        return None;
    }
    // A key that was never granted has used up no window.
    let remaining = window_left(lease, record.granted_wall, at.wall).filter(|_| record.token > 0)?;
    lease.remark(Remark::WindowUsed(group::holder(&record.holder)));
    Some(Acquired::Taken { remaining, holder: None, queued: false })
}

/// The clocks of machines that share a store differ by less, and so does one clock when it is set. A time further ahead is a
/// mistake, and is not waited for.
pub(crate) const MOST_AHEAD: Duration = Duration::from_secs(60 * 60);

/// The rest of the window of `lease` that contains `wall`; `None` if `granted` lies in another one, or there are none.
fn window_left(lease: &Lease, granted: Duration, wall: Duration) -> Option<Duration> {
    let length = lease.once_per?;
    let window = length.as_nanos().max(1);
    // A clock that was set back must not open a used window again.
    let ahead = granted.saturating_sub(wall);
    let ahead = if ahead < length.min(MOST_AHEAD) { ahead } else { Duration::ZERO };
    let wall = wall + ahead;
    let offset = lease.window_offset.as_nanos() % window;
    // One window more, so that nothing is below zero.
    let [granted, wall] = [granted, wall].map(|time| time.as_nanos() + window - offset);
    if granted / window != wall / window {
        return None;
    }
    let left = window - wall % window;
    Some(Duration::from_nanos(u64::try_from(left).unwrap_or(u64::MAX)).saturating_add(ahead))
}

/// The first and the last token of the block for a new grant.
pub(crate) fn tokens(record: &Entry, lease: &Lease, at: Reading) -> Result<(u64, u64), StoreError> {
    let micros = u64::try_from(at.wall.as_micros()).unwrap_or(u64::MAX);
    let first = record.token.saturating_add(1).max(micros).max(lease.token_floor.unwrap_or_default());
    let last = last_of(first, lease);
    if last > LARGEST_TOKEN {
        return Err(StoreError::refused(
            "the fencing token would reach the limit of 2^53; check the store's clock",
        )
        .not_retryable());
    }
    Ok((first, last))
}

/// The last token of the block that begins with `first`.
fn last_of(first: u64, lease: &Lease) -> u64 {
    first.saturating_add(u64::from(lease.tokens.max(1)) - 1)
}

/// Takes the key if it is free. Otherwise its owner waits, with a place in the queue if it can have one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Join<'a>(pub(crate) &'a Lease, pub(crate) Waiting);

impl Request for Join<'_> {
    type Answer = Acquired;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Acquired, Option<News>), StoreError> {
        let Self(lease, waiting) = self;
        let (answer, _) = Acquire(lease).decide(record, at)?;
        let Acquired::Taken { remaining, holder, .. } = answer else {
            record.queue.leave(lease.owner);
            return Ok((answer, None));
        };
        let taken = |queued| Acquired::Taken { remaining, holder, queued };
        if waiting.stays.is_zero() {
            record.queue.leave(lease.owner);
            return Ok((taken(false), None));
        }
        // A turn is told to a watch, and is a lease of the key alone at any time.
        let can_have_turns = waiting.watch != 0 && lease.mode == Mode::Exclusive && lease.once_per.is_none();
        let queued = can_have_turns && record.queue.join(lease, waiting, at.now);
        if !queued {
            record.queue.open(at.now);
        }
        // Without a turn it waits for the holder to give the key back, even if that is in the same process.
        let by = if can_have_turns { waiting.watch } else { 0 };
        Ok((taken(queued), Some(News::Wanted(Arc::clone(&lease.key), by))))
    }
}

/// A caller that can have no place in the queue waits for this key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Open<'a>(pub(crate) &'a Arc<str>);

impl Request for Open<'_> {
    type Answer = ();

    fn decide(self, record: &mut Entry, at: Reading) -> Result<((), Option<News>), StoreError> {
        record.queue.open(at.now);
        Ok(((), Some(News::Wanted(Arc::clone(self.0), 0))))
    }
}

/// Moves the expiry of a live lease, but never back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Renew<'a>(pub(crate) &'a Lease);

impl Request for Renew<'_> {
    type Answer = Renewed;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Renewed, Option<News>), StoreError> {
        let Self(lease) = self;
        if lease.mode != Mode::Exclusive {
            return Ok((group::renew(record, lease, at), None));
        }
        if !record.is_live_for(lease.owner, at.now) {
            return Ok((Renewed::Lost, None));
        }
        let moved = at.now + lease.ttl;
        if record.expires.is_some_and(|expires| moved > expires) {
            // The ttl changes only with the expiry: a ttl below the time left would cut the lease short.
            (record.expires, record.ttl) = (Some(moved), lease.ttl);
            record.idle_since = at.wall.saturating_add(lease.ttl);
        }
        if let Some(floor) = lease.token_floor {
            record.token = record.token.max(last_of(floor, lease).min(LARGEST_TOKEN));
        }
        Ok((Renewed::Renewed { remaining: record.remaining(at.now) }, None))
    }

    fn relies(answer: &Renewed) -> Relies {
        if *answer == Renewed::Lost { Relies::Record } else { Relies::Time }
    }
}

/// Ends a lease, or gives up a place in the queue. With a duration, the key stays taken until that long after the
/// grant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Release<'a>(pub(crate) &'a Lease, pub(crate) Option<Duration>);

impl Request for Release<'_> {
    type Answer = Released;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Released, Option<News>), StoreError> {
        let Self(lease, keep) = self;
        let before = Arc::clone(&record.holder);
        let answer = if lease.mode == Mode::Exclusive {
            end(record, lease, keep, at)
        } else {
            group::release(record, lease, keep, at)
        };
        if answer != Released::Released {
            let had_place = record.queue.leave(lease.owner);
            return Ok((if had_place { Released::Released } else { answer }, None));
        }
        let news = if record.expires.is_none() {
            hand_on(record, at).or_else(|| Some(News::Freed(Arc::clone(&lease.key))))
        } else {
            // Those that are left may all have crashed.
            let is_over = record.remaining(at.now).is_zero();
            let tells =
                lease.mode == Mode::Exclusive || is_over || group::frees_a_place(&before, &record.holder);
            tells.then(|| News::Freed(Arc::clone(&lease.key)))
        };
        Ok((answer, news))
    }

    fn relies(answer: &Released) -> Relies {
        if *answer == Released::Released { Relies::Record } else { Relies::Silence }
    }
}

fn end(record: &mut Entry, lease: &Lease, keep: Option<Duration>, at: Reading) -> Released {
    if record.owner != Some(lease.owner) {
        // Once another owner has it, the record does not say how the lease before has ended.
        let was_its_own = record.owner.is_none() && record.last_owner == Some(lease.owner);
        return if was_its_own { Released::AlreadyReleased } else { Released::NotHeld };
    }
    let kept = match keep {
        Some(keep) if record.is_live_for(lease.owner, at.now) => {
            at.now.until(record.granted + keep).min(keep)
        }
        _ => Duration::ZERO,
    };
    record.free(at);
    if lease.is_unused {
        reopen::undo_grant(record, lease);
    }
    if !kept.is_zero() {
        (record.expires, record.ttl) = (Some(at.now + kept), kept);
        record.idle_since = at.wall.saturating_add(kept);
    }
    Released::Released
}

/// Grants a free key to the first waiter in its queue, as if that waiter had asked at this moment.
fn hand_on(record: &mut Entry, at: Reading) -> Option<News> {
    while let Some(place) = record.queue.next(at.now) {
        if let Ok((Acquired::Granted { token, .. }, _)) = Acquire(&place.lease).decide(record, at) {
            let mut turn = Turn::new(place.lease.key, place.lease.owner, token, place.waiting.asked);
            turn.others_wait = !record.queue.is_empty();
            return Some(News::Granted(place.waiting.watch, turn));
        }
    }
    None
}

/// Ends the lease that has this token, whatever its owner, or the minimum hold that keeps the key.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Force<'a>(pub(crate) &'a Arc<str>, pub(crate) FencingToken);

impl Request for Force<'_> {
    type Answer = Forced;

    fn decide(self, record: &mut Entry, at: Reading) -> Result<(Forced, Option<News>), StoreError> {
        let Self(key, token) = self;
        if record.token != token.get() || record.expires.is_none() {
            return Ok((Forced::Changed, None));
        }
        record.free(at);
        record.token = record.token.saturating_add(1);
        Ok((Forced::Released, Some(News::Freed(Arc::clone(key)))))
    }
}
