//! Plain values of a lock: requests to a store, and its answers.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use uuid::Uuid;

mod answers;
mod records;
mod remark;
mod shown;
mod token;
mod waiting;
pub use answers::{Acquired, AcquiredMany, Forced, Released, Renewed, Reopened};
pub use records::{Record, RecordState};
pub use remark::Remark;
pub(crate) use remark::Remarks;
pub(crate) use shown::Shown;
pub use token::{FencingToken, InvalidToken};
pub use waiting::{Turn, Waiting};

/// The identity of one acquisition: 128 bits, random by the operating system, never used again.
///
/// It is a capability: any code that knows it can renew and release the lease. Its `Debug` form therefore
/// shows nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Owner(Uuid);

impl Owner {
    /// Draws a new owner from the operating system's random source.
    #[must_use]
    pub fn random() -> Self {
        Self(Uuid::new_v4())
    }

    /// Makes an owner from a given UUID, for stores that read one back, and for tests.
    #[must_use]
    pub const fn from_uuid(uuid: Uuid) -> Self {
        Self(uuid)
    }

    /// The UUID itself, for a store to keep.
    #[must_use]
    pub const fn as_uuid(&self) -> &Uuid {
        &self.0
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Owner(..)")
    }
}

/// How a key is held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Mode {
    /// One holder at a time.
    #[default]
    Exclusive,
    /// Any number of readers, or one [`Mode::Exclusive`] holder.
    Shared,
    /// At most this many holders at a time.
    Permits(NonZeroU32),
}

impl Mode {
    /// Whether a holder in this mode may do all that `asked` would allow.
    pub(crate) fn covers(self, asked: Self) -> bool {
        self == Self::Exclusive || self == asked
    }
}

/// The holder of a key, described for people: in errors, and from
/// [`Locker::inspect`](crate::Locker::inspect).
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Holder {
    /// The host's name.
    pub host: String,
    /// The process id on that host.
    pub pid: u32,
    /// What the holder calls its work; the attribute puts the key's template here.
    pub label: String,
}

impl Holder {
    /// Names a holder.
    #[must_use]
    pub fn new(host: impl Into<String>, pid: u32, label: impl Into<String>) -> Self {
        Self { host: host.into(), pid, label: label.into() }
    }
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} on {}", self.pid, Shown(&self.host))?;
        if !self.label.is_empty() {
            write!(f, " ({})", Shown(&self.label))?;
        }
        Ok(())
    }
}

/// A request to a store: one key, for one owner, for a certain time.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The key as the store keeps it, prefix included: 1 to 383 bytes, no control bytes.
    pub key: Arc<str>,
    /// The identity of this acquisition.
    pub owner: Owner,
    /// How the key is held.
    pub mode: Mode,
    /// How long the store keeps the lease without a renewal, counted from when it handles the request.
    pub ttl: Duration,
    /// How long another owner's lease still keeps this one out after it has expired without a release.
    pub lock_delay: Duration,
    /// How many tokens the grant takes: the answer is the first, the record keeps the last. At least 1.
    pub tokens: u16,
    /// The token must not be below this.
    pub token_floor: Option<u64>,
    /// Refuse while the store's wall clock is in the same window of this length as at the last grant.
    pub once_per: Option<Duration>,
    /// By how much the windows of `once_per` begin later than those that are counted from 1970: less than a window.
    /// Only for stores that [honour it](crate::store::Store::offsets_windows).
    pub window_offset: Duration,
    /// Set on the release of a `once_per` lease whose acquisition failed, so that no work ever started under it. See
    /// [`Store::release`](crate::store::Store::release).
    pub is_unused: bool,
    /// For how long the caller goes on asking while the key is taken; zero if it does not. If others share
    /// the key, the store lets no new holders in for that time, but for a few seconds at most, so that this
    /// request gets its turn.
    pub waits: Duration,
    /// The caller, described for people.
    pub holder: Arc<Holder>,
    pub(crate) remarks: Remarks,
}

impl Lease {
    /// An exclusive lease of `key` for `ttl` by `owner`, every other field at its default.
    #[must_use]
    pub fn new(key: impl Into<Arc<str>>, owner: Owner, ttl: Duration) -> Self {
        Self {
            key: key.into(),
            owner,
            mode: Mode::Exclusive,
            ttl,
            lock_delay: Duration::ZERO,
            tokens: 1,
            token_floor: None,
            once_per: None,
            window_offset: Duration::ZERO,
            is_unused: false,
            waits: Duration::ZERO,
            holder: Arc::new(Holder::default()),
            remarks: Remarks::default(),
        }
    }

    /// This lease as it is released after a failed acquisition.
    pub(crate) fn unused(&self) -> Self {
        Self { is_unused: self.once_per.is_some(), ..self.clone() }
    }
}
