//! What a store's configuration guarantees.

/// How much a lock promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Level {
    /// Below P1: the store may forget a lease or grant one twice.
    None,
    /// One grant at a time, by the store's own clock.
    P1,
    /// At any moment at most one guard reports that it is held; for a shared key, at most as many as may share it.
    P2,
}

/// What a store's configuration guarantees.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Audit {
    /// The level that the configuration reaches.
    pub level: Level,
    /// Why the level is not higher, and what else to know.
    pub findings: Vec<Finding>,
}

impl Audit {
    /// A level and its findings.
    #[must_use]
    pub const fn new(level: Level, findings: Vec<Finding>) -> Self {
        Self { level, findings }
    }
}

/// One thing an [`Audit`] found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// The highest level that this finding allows.
    pub level: Level,
    /// What was found, and what to do.
    pub text: String,
    /// Whether two holders are possible in normal operation, without a crash or failover. Such a finding is logged
    /// as a warning whatever its level, and is one of [`Locker::warnings`](crate::Locker::warnings).
    pub is_urgent: bool,
}

impl Finding {
    /// A finding that allows at most `level`.
    #[must_use]
    pub fn new(level: Level, text: impl Into<String>) -> Self {
        Self { level, text: text.into(), is_urgent: false }
    }

    /// Marks the finding as [urgent](Self::is_urgent).
    #[must_use]
    pub fn urgent(self) -> Self {
        Self { is_urgent: true, ..self }
    }
}
