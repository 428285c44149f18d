//! How much of a store the lock records take.

/// An estimate of the lock records in a store, including those of released keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The number of records.
    pub records: u64,
    /// The memory or disk space that they take.
    pub bytes: u64,
    /// Whether counting stopped early, so that there may be many more.
    pub is_lower_bound: bool,
}

impl Usage {
    /// Creates an estimate.
    #[must_use]
    pub const fn new(records: u64, bytes: u64) -> Self {
        Self { records, bytes, is_lower_bound: false }
    }

    /// For a server that reports no size.
    pub(crate) fn from_count(records: impl TryInto<u64>, typical_bytes: u64) -> Self {
        let records = records.try_into().unwrap_or_default();
        Self::new(records, records.saturating_mul(typical_bytes))
    }

    /// For the columns of a SQL query.
    pub(crate) fn from_signed((records, bytes): (i64, i64)) -> Self {
        Self::new(records.try_into().unwrap_or_default(), bytes.try_into().unwrap_or_default())
    }
}
