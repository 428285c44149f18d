//! Presents cells as records to `rules::ops`, hiding the byte encoding and the store's lack of a clock.
//!
//! Invariant: a record's time advances only while its bytes are unchanged, as measured by the store or by this process.
//! A lease therefore never ends earlier than its owner expects, whatever the wall clocks show. Wall clocks can end only
//! a minimum hold, or the lock delay of a lease that the server has already expired.

use std::sync::Once;
use std::time::Duration;

use uuid::Uuid;

use super::format::{self, Written};
use super::memory::{Clock, Memory, Try};
use super::{Cell, Cells, Change, OPERATOR_TARGET, timer};
use crate::error::StoreError;
use crate::lease::{Acquired, Lease, Released, Renewed};
use crate::store::adapter::cas::{Lines, Records, Replaced, Seen, Taken};
use crate::store::rules::clock::{self, ClockReading};
use crate::store::rules::group::{self, aging};
use crate::store::rules::ops::{self, Acquire, DependsOn, Event, MAX_CLOCK_SKEW, Release, Renew, Rule};
use crate::store::rules::record_data::RecordData;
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

/// A cell's version, with the timing of the read that returned it.
#[derive(Clone, Debug)]
pub(super) struct Version<V> {
    of: V,
    pub(super) stamp: Uuid,
    /// The record's time at its last write.
    pub(super) written_at: Moment,
    /// This process's time at the read.
    moment: Moment,
    /// Whether the record's clock started at its write. Otherwise it started when this process first saw the record,
    /// which is safe for waiters but would overstate the owner's remaining time.
    pub(super) is_timed: bool,
    /// Whether expired minimum holds were removed after the read. The stored record still has them.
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

    /// Decodes `cell`, which was read before this call, and computes the record's current time.
    pub(super) fn seen(
        &self,
        key: &str,
        cell: Cell<C::Version>,
    ) -> Result<Seen<Version<C::Version>>, StoreError> {
        let Cell { bytes, version, age, is_marked, .. } = cell;
        let stored = format::read(&bytes)?;
        let read = self.clock.read();
        let observation = self.memory.see(key, &stored, read.now);
        if observation.is_first {
            self.warn_of_future_grant(&stored.record, read.wall);
        }
        let watched = observation.clock.read(read.now);
        let aged = stored.at + age.unwrap_or_default();
        let ended = ended(&stored, read.wall, age, is_marked, observation.is_first);
        let now = watched.max(aged).max(ended.unwrap_or_default());
        let Written { stamp, at: written_at, mut record } = stored;
        if now > watched {
            self.memory.is_later(key, stamp, Clock { at: now, since: read.now });
        }
        let at = ClockReading { now, wall: wall(read.wall, &record) };
        let has_pruned_holds = aging::prune_min_holds(&mut record, ClockReading { now, ..read });
        let version = Version {
            of: version,
            stamp,
            written_at,
            moment: read.now,
            is_timed: observation.is_ours,
            is_shorter: has_pruned_holds,
        };
        Ok(Seen { record, version, at })
    }

    fn warn_of_future_grant(&self, record: &RecordData, wall: Duration) {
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

    /// Like [`snapshot`](Self::snapshot), for a cell from a scan. A free record needs no clock, and is not cached.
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
        Ok(Seen { at: ClockReading { now: at, wall: wall(read.wall, &record) }, record, version })
    }

    /// The record as this process last wrote it, if it is probably unchanged.
    fn recall(&self, key: &str) -> Option<Seen<Version<C::Version>>> {
        let (record, cell_version, observation) = self.memory.recall(key)?;
        let read = self.clock.read();
        let at = ClockReading { now: observation.clock.read(read.now), wall: wall(read.wall, &record) };
        let version = Version {
            of: cell_version,
            stamp: observation.stamp(),
            written_at: observation.clock.at,
            moment: read.now,
            is_timed: true,
            is_shorter: false,
        };
        Some(Seen { record, version, at })
    }

    /// Applies `request` to the cached record, skipping the read. `None` if it had no effect.
    async fn at_once<R: Rule>(&self, key: &str, request: R) -> Result<Option<R::Response>, StoreError> {
        let Some(snapshot) = self.recall(key) else { return Ok(None) };
        let mut after = snapshot.record.clone();
        let (response, event) = ops::step(&mut after, request, snapshot.at)?;
        // Only a write can confirm that the cached record is current.
        if after == snapshot.record {
            return Ok(None);
        }
        let replaced = self.replace(key, &snapshot, &after, event.as_ref()).await?;
        Ok(matches!(replaced, Replaced::Done).then_some(response))
    }

    /// Deletes a record if it is unchanged since `snapshot`.
    pub(super) async fn remove(
        &self,
        key: &str,
        snapshot: &Seen<Version<C::Version>>,
    ) -> Result<bool, StoreError> {
        let change = Change::new(&[], None, false);
        Ok(self.cells.replace(key, &snapshot.version.of, change).await?.is_some())
    }
}

/// The record's time if all its leases and minimum holds are known to have ended.
fn ended(
    stored: &Written,
    wall: Duration,
    age: Option<Duration>,
    is_marked: Option<bool>,
    is_first_read: bool,
) -> Option<Moment> {
    let record = &stored.record;
    let end = record.expires?.max(stored.at);
    // A store's own clock is better than this machine's.
    let overdue = wall.checked_sub(record.idle_since).filter(|_| age.is_none());
    match is_marked {
        // The server does not report when it removed the marker, and a lock delay must not restart in each new process.
        Some(false) if is_first_read => Some(end + overdue.unwrap_or_default().min(MAX_OVERDUE)),
        Some(false) => Some(end),
        // A marker may last much too long: etcd restarts all leases at each election.
        Some(true) => (overdue? >= MARKER_GRACE && is_kept(record)).then_some(end),
        None => (overdue.is_some() && is_kept(record)).then_some(end),
    }
}

/// Whether the record has no holder, so that only minimum holds can reserve the key.
fn is_kept(record: &RecordData) -> bool {
    record.owner.is_none() || group::has_only_min_holds(record)
}

/// The wall-clock time for tokens, windows and retention. It is not earlier than the last grant, so that a window has
/// only one grant even if this machine's clock is slightly slow.
fn wall(local: Duration, record: &RecordData) -> Duration {
    let granted = record.granted_wall;
    if granted.saturating_sub(local) < MAX_CLOCK_SKEW { local.max(granted) } else { local }
}

impl<C: Cells> Records for Shared<C> {
    type Version = Version<C::Version>;

    fn lines(&self) -> &Lines {
        &self.lines
    }

    async fn read(&self, key: &str) -> Result<Seen<Self::Version>, StoreError> {
        let snapshot = self.seen(key, self.read_timed(key).await?)?;
        Ok(self.catch_up(key, snapshot).await)
    }

    async fn replace(
        &self,
        key: &str,
        snapshot: &Seen<Self::Version>,
        after: &RecordData,
        event: Option<&Event>,
    ) -> Result<Replaced, StoreError> {
        let mut record = after.clone();
        if record == RecordData::default() {
            // The key was never granted. Write a record anyway, so that a late request hits a version conflict.
            record.idle_since = snapshot.at.wall;
        }
        let (stamp, at) = timer::stamp(snapshot, after);
        let clock = Clock { at, since: snapshot.version.moment };
        let write = Try { stamp, replaces: snapshot.version.stamp, clock };
        let stored = Written { stamp, at: clock.at, record };
        let bytes = format::write(&stored);
        let mark = after.expires.map(|end| snapshot.at.now.until(end)).filter(|left| !left.is_zero());
        let change = Change::new(&bytes, mark, matches!(event, Some(Event::Freed(_))));
        self.memory.begin(key, write);
        match self.cells.replace(key, &snapshot.version.of, change).await {
            Ok(Some(version)) => {
                self.memory.done(key, write, stored.record, version);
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

    fn must_write(&self, key: &str, snapshot: &Seen<Self::Version>, depends_on: DependsOn) -> bool {
        match depends_on {
            // The write shortens the marker, so that a crashed holder's key is freed on time. A live holder is
            // unaffected.
            _ if snapshot.version.is_shorter => true,
            DependsOn::Record => false,
            // A group's timer may have counted more time than its record shows.
            DependsOn::Clock => {
                !snapshot.version.is_timed || aging::holder_times(&snapshot.record, snapshot.at.now).is_some()
            }
            DependsOn::NoPendingWrite => self.memory.may_change(key, snapshot.version.stamp),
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
        let response = self.at_once(&lease.key, Release(lease, None)).await?;
        Ok(response.filter(|response| *response == Released::Released))
    }
}
