//! Bytes as records, for the steps of `rules::ops`, which see neither the bytes nor that a store has no clock.
//!
//! Invariant: time passes for a record only while its bytes stand unchanged, as the store or this process has measured it.
//! So a lease ends no earlier than its owner believes, whatever the machines' times of day are. Those may end a minimum hold,
//! and the lock delay of a lease that the server has already ended.

use std::sync::Once;
use std::time::Duration;

use uuid::Uuid;

use super::format::{self, Written};
use super::memory::{Clock, Memory, Try};
use super::{Cell, Cells, Change, OPERATOR_TARGET, timer};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::adapter::cas::{Lines, Records, Replaced, Seen, Taken};
use crate::store::rules::clock::{self, Reading};
use crate::store::rules::entry::Entry;
use crate::store::rules::group::{self, aging};
use crate::store::rules::ops::{self, Acquire, MOST_AHEAD, News, Release, Relies, Renew, Request};
use crate::time::Moment;

/// How long a marker may outlast a minimum hold by the wall clock. With less clock skew than this, the server ends the hold.
const MARKER_GRACE: Duration = Duration::from_secs(5);
/// More skew than this between clients is logged.
const MAX_SKEW: Duration = Duration::from_secs(5);
/// Keeps wall clocks that are decades off from overflowing a record's time.
const MAX_OVERDUE: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// What all clones of a store share.
pub(super) struct Shared<C: Cells> {
    pub(super) cells: C,
    pub(super) clock: clock::Clock,
    pub(super) memory: Memory<C::Version>,
    lines: Lines,
    pub(super) untimed_warning: Once,
}

/// By what a record is known again.
#[derive(Clone, Debug)]
pub(super) struct Version<V> {
    of: V,
    pub(super) stamp: Uuid,
    /// The record's time at its last write.
    pub(super) written_at: Moment,
    /// This process's time of the reading.
    moment: Moment,
    /// Whether the record's time began with its write. Otherwise it began when this process first saw it, which is right
    /// for those who wait for its end, and too late for its owner.
    pub(super) is_timed: bool,
    /// Whether the record was read without the minimum holds that are over. What is stored still has them.
    is_shorter: bool,
}

impl<V: Clone> Version<V> {
    /// The same version, for a record's time that was measured at `moment`.
    pub(super) fn read_at(&self, moment: Moment) -> Self {
        Self { moment, ..self.clone() }
    }
}

impl<C: Cells> Shared<C> {
    pub(super) fn new(cells: C, clock: clock::Clock) -> Self {
        Self {
            cells,
            clock,
            memory: Memory::default(),
            lines: Lines::default(),
            untimed_warning: Once::new(),
        }
    }

    /// Reads a record, and writes nothing.
    pub(super) async fn peek(&self, key: &str) -> Result<Seen<Version<C::Version>>, StoreError> {
        let cell = self.cells.read(key).await?;
        self.seen(key, cell)
    }

    /// The record in `cell`, which was read before this call.
    pub(super) fn seen(
        &self,
        key: &str,
        cell: Cell<C::Version>,
    ) -> Result<Seen<Version<C::Version>>, StoreError> {
        let Cell { bytes, version, age, is_marked, .. } = cell;
        let written = format::read(&bytes)?;
        let read = self.clock.read();
        let sight = self.memory.see(key, &written, read.now);
        if sight.is_first {
            self.warn_of_future_grant(&written.record, read.wall);
        }
        let watched = sight.clock.read(read.now);
        let aged = written.at + age.unwrap_or_default();
        let ended = ended(&written, read.wall, age, is_marked, sight.is_first);
        let now = watched.max(aged).max(ended.unwrap_or_default());
        let Written { stamp, at: written_at, mut record } = written;
        if now > watched {
            self.memory.is_later(key, stamp, Clock { at: now, since: read.now });
        }
        let at = Reading { now, wall: wall(read.wall, &record) };
        let is_shorter = aging::end_holds(&mut record, Reading { now, ..read });
        let version =
            Version { of: version, stamp, written_at, moment: read.now, is_timed: sight.is_ours, is_shorter };
        Ok(Seen { record, version, at })
    }

    fn warn_of_future_grant(&self, record: &Entry, wall: Duration) {
        let ahead = record.granted_wall.saturating_sub(wall);
        if ahead > MAX_SKEW && record.window_end > record.granted_wall {
            tracing::warn!(
                target: OPERATOR_TARGET,
                store = self.cells.name(),
                "the last `once_per` run is dated {}s in the future, so the job may repeat or be skipped; synchronize the \
                 clocks of all hosts",
                ahead.as_secs()
            );
        }
    }

    /// The same for one of many. What is free needs no clock, and is not remembered.
    pub(super) fn found(
        &self,
        key: &str,
        cell: Cell<C::Version>,
    ) -> Result<Seen<Version<C::Version>>, StoreError> {
        let Written { stamp, at, record } = format::read(&cell.bytes)?;
        if record.expires.is_some() {
            return self.seen(key, cell);
        }
        let read = self.clock.read();
        let version = Version {
            of: cell.version,
            stamp,
            written_at: at,
            moment: read.now,
            is_timed: false,
            is_shorter: false,
        };
        Ok(Seen { at: Reading { now: at, wall: wall(read.wall, &record) }, record, version })
    }

    /// The record as this process left it, if it is likely still there.
    fn recall(&self, key: &str) -> Option<Seen<Version<C::Version>>> {
        let (record, of, sight) = self.memory.recall(key)?;
        let read = self.clock.read();
        let at = Reading { now: sight.clock.read(read.now), wall: wall(read.wall, &record) };
        let version = Version {
            of,
            stamp: sight.stamp(),
            written_at: sight.clock.at,
            moment: read.now,
            is_timed: true,
            is_shorter: false,
        };
        Some(Seen { record, version, at })
    }

    /// Does what `request` asks for without reading the record first. `None` if it has not been done.
    async fn at_once<R: Request>(&self, key: &str, request: R) -> Result<Option<R::Answer>, StoreError> {
        let Some(seen) = self.recall(key) else { return Ok(None) };
        let mut after = seen.record.clone();
        let (answer, news) = ops::step(&mut after, request, seen.at)?;
        // Only a write confirms that the record was still there.
        if after == seen.record {
            return Ok(None);
        }
        let replaced = self.replace(key, &seen, &after, news.as_ref()).await?;
        Ok(matches!(replaced, Replaced::Done).then_some(answer))
    }

    /// Removes a record if it is still the one that was seen.
    pub(super) async fn remove(
        &self,
        key: &str,
        seen: &Seen<Version<C::Version>>,
    ) -> Result<bool, StoreError> {
        let change = Change::new(&[], None, false);
        Ok(self.cells.replace(key, &seen.version.of, change).await?.is_some())
    }
}

/// The record's time if all its leases and minimum holds are known to have ended.
fn ended(
    written: &Written,
    wall: Duration,
    age: Option<Duration>,
    is_marked: Option<bool>,
    is_first_sight: bool,
) -> Option<Moment> {
    let record = &written.record;
    let end = record.expires?.max(written.at);
    // A store's own clock is better than this machine's.
    let overdue = wall.checked_sub(record.idle_since).filter(|_| age.is_none());
    match is_marked {
        // The server does not say when it removed the marker, and a lock delay must not restart in each new process.
        Some(false) if is_first_sight => Some(end + overdue.unwrap_or_default().min(MAX_OVERDUE)),
        Some(false) => Some(end),
        // A marker may last much too long: etcd restarts all leases at each election.
        Some(true) => (overdue? >= MARKER_GRACE && is_kept(record)).then_some(end),
        None => (overdue.is_some() && is_kept(record)).then_some(end),
    }
}

/// Whether nothing but minimum holds keep the key.
fn is_kept(record: &Entry) -> bool {
    record.owner.is_none() || group::is_kept(record)
}

/// The time of day for tokens, windows and retention. It does not go back behind the last grant, so that a window has one
/// grant even if this machine's clock is a little slow.
fn wall(mine: Duration, record: &Entry) -> Duration {
    let granted = record.granted_wall;
    if granted.saturating_sub(mine) < MOST_AHEAD { mine.max(granted) } else { mine }
}

impl<C: Cells> Records for Shared<C> {
    type Version = Version<C::Version>;

    fn lines(&self) -> &Lines {
        &self.lines
    }

    async fn read(&self, key: &str) -> Result<Seen<Self::Version>, StoreError> {
        let seen = self.seen(key, self.read_timed(key).await?)?;
        Ok(self.catch_up(key, seen).await)
    }

    async fn replace(
        &self,
        key: &str,
        seen: &Seen<Self::Version>,
        after: &Entry,
        news: Option<&News>,
    ) -> Result<Replaced, StoreError> {
        let mut record = after.clone();
        if record == Entry::default() {
            // A key that was never granted: it has a record only so that a late request finds another version.
            record.idle_since = seen.at.wall;
        }
        let (stamp, at) = timer::stamp(seen, after);
        let clock = Clock { at, since: seen.version.moment };
        let write = Try { stamp, replaces: seen.version.stamp, clock };
        let written = Written { stamp, at: clock.at, record };
        let bytes = format::write(&written);
        let mark = after.expires.map(|end| seen.at.now.until(end)).filter(|left| !left.is_zero());
        let change = Change::new(&bytes, mark, matches!(news, Some(News::Freed(_))));
        self.memory.begin(key, write);
        match self.cells.replace(key, &seen.version.of, change).await {
            Ok(Some(version)) => {
                self.memory.done(key, write, written.record, version);
                Ok(Replaced::Done)
            }
            Ok(None) => {
                self.memory.failed(key, write);
                Ok(Replaced::Overtaken)
            }
            Err(error) => {
                if !error.is_unknown() {
                    self.memory.failed(key, write);
                }
                Err(error)
            }
        }
    }

    fn must_write(&self, key: &str, seen: &Seen<Self::Version>, relies: Relies) -> bool {
        match relies {
            // With its next mark the key of a dead holder is free in time. A live one goes on with what is written.
            _ if seen.version.is_shorter => true,
            Relies::Record => false,
            // A group's timer may have counted more time than its record shows.
            Relies::Time => !seen.version.is_timed || aging::holders(&seen.record, seen.at.now).is_some(),
            Relies::Silence => self.memory.may_change(key, seen.version.stamp),
        }
    }

    async fn take(&self, lease: &Lease) -> Result<Taken<Self::Version>, StoreError> {
        match self.at_once(&lease.key, Acquire(lease)).await? {
            Some(granted @ Acquired::Granted { .. }) => Ok(Ok(granted)),
            _ => Ok(Err(None)),
        }
    }

    async fn prolong(&self, lease: &Lease) -> Result<Option<Duration>, StoreError> {
        match self.at_once(&lease.key, Renew(lease)).await? {
            Some(Renewed::Renewed { remaining }) => Ok(Some(remaining)),
            _ => Ok(None),
        }
    }

    async fn give_back(&self, lease: &Lease) -> Result<Option<Released>, StoreError> {
        let answer = self.at_once(&lease.key, Release(lease, None)).await?;
        Ok(answer.filter(|answer| *answer == Released::Released))
    }
}
