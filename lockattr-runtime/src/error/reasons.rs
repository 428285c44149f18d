//! At which step a store failed, why a lock was lost, and which window of `once_per` was used up.
//!
//! Invariant: their texts fit into the sentences of `LockError`.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::lease::Holder;

/// The step at which a store failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Step {
    /// Opening the store or reaching its server.
    Connect,
    /// Taking a lock.
    Acquire,
    /// Keeping it.
    Renew,
    /// Checking and keeping its record in a transaction of the application.
    Pin,
    /// Giving it back.
    Release,
    /// Looking at a record.
    Inspect,
    /// Listing records.
    List,
    /// Ending somebody else's lease.
    ForceRelease,
    /// Removing old records.
    Collect,
    /// Reading the server's configuration.
    Audit,
    /// Reopening a `once_per` window.
    Reopen,
}

impl Step {
    /// Whether it is about one key, and not about the store or a part of it.
    pub(super) const fn is_about_a_key(self) -> bool {
        !matches!(self, Self::Connect | Self::List | Self::Collect | Self::Audit)
    }

    /// Whether it matters that it may have been done although it failed.
    pub(super) const fn changes_records(self) -> bool {
        !matches!(self, Self::Connect | Self::Inspect | Self::List | Self::Audit)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Connect => "connecting to the store",
            Self::Acquire => "acquiring",
            Self::Renew => "renewing",
            Self::Pin => "pinning",
            Self::Release => "releasing",
            Self::Inspect => "inspecting",
            Self::List => "listing",
            Self::ForceRelease => "force-releasing",
            Self::Reopen => "reopening the window of",
            Self::Collect => "collecting old records",
            Self::Audit => "auditing the store",
        })
    }
}

/// Why a held lock was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LossCause {
    /// The lease ran out without a renewal that succeeded: the store was out of reach, the process was
    /// paused, or renewal is off.
    Expired,
    /// The store said that another holder has it, or nobody: it expired there, was forced, or its record is gone.
    /// The log says which, as far as the record shows.
    NotOurs,
    /// `max_hold` was reached.
    MaxHold,
    /// The task that renews it died.
    RenewalDied,
    /// The locker was shut down, and the lease ran out after the grace time.
    ShutDown,
    /// It was given back: the guard or the body that held it has ended.
    GivenBack,
}

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Expired => "its lease ran out without a renewal",
            Self::NotOurs => "the store no longer has this lease",
            Self::MaxHold => "it was held for as long as `max_hold` allows",
            Self::RenewalDied => "the task that renews it died",
            Self::ShutDown => "its locker was shut down",
            Self::GivenBack => "it was given back",
        })
    }
}

/// A window of `once_per` in which the key was granted before.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct UsedWindow {
    /// How long the window is.
    pub length: Duration,
    /// How long until the next one begins.
    pub next_in: Duration,
    /// The last holder of the key, where the store knows it. It may have failed.
    pub last_holder: Option<Arc<Holder>>,
}

impl UsedWindow {
    /// Whether the caller came just before the next window. It may have meant that one, and be early by its clock.
    pub(crate) fn is_nearly_over(&self) -> bool {
        self.next_in < (self.length / 20).min(Duration::from_secs(10))
    }
}
