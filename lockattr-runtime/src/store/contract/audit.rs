//! What a store's configuration guarantees.

/// The safety guarantee that a store provides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Level {
    /// No guarantee: the store may lose a lease or grant it twice.
    None,
    /// Exclusive grant: the store grants one lease at a time, as measured by its own clock.
    P1,
    /// Mutual exclusion: at most one guard reports the lock as held at any time or, for a shared key, no more
    /// than its mode allows.
    P2,
}

/// The result of checking a store's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Audit {
    /// The guarantee that the configuration provides.
    pub level: Level,
    /// The settings that limit the level, and other observations.
    pub findings: Vec<Finding>,
}

impl Audit {
    /// Creates an audit result.
    #[must_use]
    pub const fn new(level: Level, findings: Vec<Finding>) -> Self {
        Self { level, findings }
    }

    /// An audit at the lowest level of any finding, or at `P2` if there is none.
    pub(crate) fn from_findings(findings: Vec<Finding>) -> Self {
        Self::new(findings.iter().map(|finding| finding.level).min().unwrap_or(Level::P2), findings)
    }
}

/// A single observation from an [`Audit`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The highest level that this finding allows.
    pub level: Level,
    /// The problem and how to fix it.
    pub text: String,
    /// Whether it is a risk in normal operation, without a crash or failover: two holders are possible, or the server's
    /// certificate is not verified. Such a finding is logged as a warning whatever its level, and is one of
    /// [`Locker::warnings`](crate::Locker::warnings) unless it is [for the setup](Self::is_for_setup).
    pub is_urgent: bool,
    /// Whether it is only for whoever sets up the store, because it may be intended or is the server's default.
    pub is_for_setup: bool,
    /// Whether it names a setting that has no effect, and so may be misspelt.
    pub is_ignored_setting: bool,
}

impl Finding {
    /// Creates a finding that limits the guarantee to `level`.
    #[must_use]
    pub fn new(level: Level, text: impl Into<String>) -> Self {
        Self { level, text: text.into(), is_urgent: false, is_for_setup: false, is_ignored_setting: false }
    }

    /// Marks the finding as [urgent](Self::is_urgent).
    #[must_use]
    pub fn urgent(self) -> Self {
        Self { is_urgent: true, ..self }
    }

    /// Marks the finding as [one for the setup](Self::is_for_setup).
    #[must_use]
    pub fn for_setup(self) -> Self {
        Self { is_for_setup: true, ..self }
    }
}
