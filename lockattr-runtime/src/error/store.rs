//! How a store fails.

use std::error::Error;
use std::fmt;

/// What locks need of a store. A store that does one of these does those before it too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Duty {
    Answer,
    Renew,
    Grant,
}

/// A store could not do what it was asked.
///
/// There are two ways to fail, and the difference matters: after [`StoreError::refused`] the store certainly
/// did nothing; after [`StoreError::unknown`] it may have done it. Neither ever means "held by another".
///
/// The text says which of the two it was, and [`source`](Error::source) why: print both, as `anyhow` does.
#[derive(Debug)]
pub struct StoreError {
    unknown: bool,
    lasting: bool,
    fails: Duty,
    source: Box<dyn Error + Send + Sync>,
}

impl StoreError {
    /// The store certainly did nothing: it refused, or could not be reached.
    ///
    /// `source` says why, and what to do about it; a text will do. If it is an error with causes of its own, its text
    /// should not repeat them.
    pub fn refused(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { unknown: false, lasting: false, fails: Duty::Answer, source: source.into() }
    }

    /// The store may have done it: a time-out, a broken connection, a lost answer. `source` is as in
    /// [`refused`](Self::refused).
    pub fn unknown(source: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self { unknown: true, lasting: false, fails: Duty::Answer, source: source.into() }
    }

    /// Says that only a person can end this failure, for example by creating a table or granting a right. The caller gets
    /// such an error at once, and not at the end of its wait.
    #[must_use]
    pub fn lasting(self) -> Self {
        Self { lasting: true, ..self }
    }

    /// Says that the store fails at `duty`, and still does what comes before that.
    #[cfg(feature = "redis")]
    pub(crate) fn failing_at(self, duty: Duty) -> Self {
        Self { fails: duty, ..self }
    }

    /// What the store fails at. It may still do what comes before that.
    pub(crate) const fn fails_at(&self) -> Duty {
        self.fails
    }

    /// Whether only a person can end this failure.
    #[must_use]
    pub const fn is_lasting(&self) -> bool {
        self.lasting
    }

    /// Whether the store may have done what it was asked.
    #[must_use]
    pub const fn is_unknown(&self) -> bool {
        self.unknown
    }
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.unknown {
            "the request failed, perhaps after it was done"
        } else {
            "the request failed and changed nothing"
        })
    }
}

impl Error for StoreError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(self.source.as_ref())
    }
}
