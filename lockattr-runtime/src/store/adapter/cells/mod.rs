//! The small trait for further stores: one that only reads bytes and replaces them if they are still the same. The rules
//! of a lock are those of `rules::ops`, as on every other store.
//!
//! Invariant: a change that a later version makes here is a method with a default that does no harm.

pub(crate) mod format;
mod memory;
pub(crate) mod purpose;
mod records;
mod store;
#[cfg(all(test, feature = "testing"))]
mod tests;
mod timer;

use std::fmt;
use std::future::Future;
use std::time::Duration;

pub use self::store::CellStore;
use crate::error::StoreError;
use crate::store::contract::{Audit, TtlRange, Watch};

/// A place that keeps bytes under keys. [`CellStore`] makes a [`Store`](crate::store::Store) of it, with all kinds of locks
/// except a queue of waiters and several keys in one step.
///
/// The guide has a whole store of this kind. A store that can do more, or has to do it faster, implements
/// [`Store`](crate::store::Store) itself.
///
/// A future may be dropped at any await, and what it has sent may still arrive. It runs on the caller's runtime, renewals on
/// another one, and must not block its thread. So open a client whose connection needs its runtime on a thread of its own:
/// renewals have to get answers while the application's runtime is blocked.
pub trait Cells: Send + Sync + 'static {
    /// By what the store knows that a key has not been written since it was read: a revision, or the bytes themselves.
    /// A key that has no bytes has a version, too.
    type Version: Clone + Send + Sync + 'static;

    /// The store's name in errors, spans and metrics: one lower-case word.
    fn name(&self) -> &'static str;

    /// Reads a key. The answer must not be older than any write that has ended before the call.
    fn read(&self, key: &str) -> impl Future<Output = Result<Cell<Self::Version>, StoreError>> + Send;

    /// In one step: if the key still has the version that was `seen`, puts the bytes of `change` there. Returns their
    /// version, and `None` if the key has been written since.
    ///
    /// It must not repeat a request whose answer was lost. That is an [unknown](StoreError::unknown) end, and the key is
    /// read again.
    fn replace(
        &self,
        key: &str,
        seen: &Self::Version,
        change: Change<'_>,
    ) -> impl Future<Output = Result<Option<Self::Version>, StoreError>> + Send;

    /// Returns the keys that begin with `prefix` and have bytes, in byte order, starting after the key `after`. There
    /// are at most `limit`, and none only at the end of the list.
    #[allow(clippy::type_complexity, reason = "a name for the list of keys would hide what it is")]
    fn scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<(String, Cell<Self::Version>)>, StoreError>> + Send;

    /// Reads the server's configuration, and says what it guarantees.
    fn audit(&self) -> impl Future<Output = Result<Audit, StoreError>> + Send;

    /// Returns a stream that sends [`Wake::Freed`](crate::store::Wake::Freed) with a key after each change that
    /// [frees](Change::frees) it, and when its mark has gone; `None`, the default, if the store has no such stream.
    /// Waiters then ask again instead, as they do when it ends: it is not opened again.
    fn watch(&self) -> Option<Watch> {
        None
    }

    /// As in [`Store::default_prefix`](crate::store::Store::default_prefix).
    fn default_prefix(&self) -> &'static str {
        ""
    }

    /// As in [`Store::ttl_range`](crate::store::Store::ttl_range).
    fn ttl_range(&self) -> TtlRange {
        TtlRange::default()
    }
}

/// What a store has under a key.
#[derive(Clone)]
pub struct Cell<V> {
    bytes: Vec<u8>,
    version: V,
    age: Option<Duration>,
    is_marked: Option<bool>,
}

impl<V> Cell<V> {
    /// The bytes of a key, none if it has none, and their version.
    #[must_use]
    pub fn new(bytes: impl Into<Vec<u8>>, version: V) -> Self {
        Self { bytes: bytes.into(), version, age: None, is_marked: None }
    }

    /// How long ago the bytes were written, for a store that has a clock: one that every write and every read of the
    /// key uses. Rather too short than too long.
    ///
    /// Without it each process measures for how long it has seen the same bytes. A process that has not seen them before
    /// then waits for a whole `expires` until the key of a crashed holder is free.
    #[must_use]
    pub fn aged(self, age: Duration) -> Self {
        Self { age: Some(age), ..self }
    }

    /// Whether the [mark](Change::mark) is there, for a store that keeps marks. It must be read in one step with the
    /// bytes. Once the mark has gone, the key is free.
    #[must_use]
    pub fn marked(self, is_there: bool) -> Self {
        Self { is_marked: Some(is_there), ..self }
    }
}

/// What a store is to put under a key.
#[derive(Clone, Copy)]
pub struct Change<'a> {
    bytes: &'a [u8],
    mark: Option<Duration>,
    frees: bool,
}

impl<'a> Change<'a> {
    /// The new bytes. They stay until another change replaces them: with a time to live, or where the server evicts, a key
    /// that is held would be granted again. None: the key is not needed any more and may be removed.
    #[must_use]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// For at least how long the server is to keep a mark beside the bytes, counted from this change, unless a later
    /// change says otherwise; `None` for no mark. It has to stay even if this process ends: where others share the key,
    /// it stands for their leases, too.
    ///
    /// A store whose server removes something by itself, when a lease or a session has ended, keeps the mark there, and
    /// [says](Cell::marked) whether it is still there. Then a crashed holder's key is free for a process, too, that has
    /// not seen it before. Other stores need no marks.
    #[must_use]
    pub const fn mark(&self) -> Option<Duration> {
        self.mark
    }

    /// Whether waiters may have the key after this, and a [watch](Cells::watch) has to tell them.
    #[must_use]
    pub const fn frees(&self) -> bool {
        self.frees
    }
}

// The bytes contain the owner, which is a capability.
impl<V> fmt::Debug for Cell<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bytes, age, is_marked, .. } = self;
        f.debug_struct("Cell")
            .field("bytes", &bytes.len())
            .field("age", age)
            .field("is_marked", is_marked)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Change<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { bytes, mark, frees } = self;
        f.debug_struct("Change")
            .field("bytes", &bytes.len())
            .field("mark", mark)
            .field("frees", frees)
            .finish()
    }
}
