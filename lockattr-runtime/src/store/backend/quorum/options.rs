//! How a quorum is built: from which stores, and how long it waits for each.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::Quorum;
use super::round::{DynStore, RoundTimeouts};
use crate::error::{LockError, setup_error};
use crate::rt::env::SystemEnv;
use crate::store::contract::erased::erase;
use crate::store::contract::{Feature, Store, TtlRange};
use crate::timeouts::max_attempt_timeout;

const MIN_NODES: usize = 3;

/// A builder for a [`Quorum`].
///
/// ```
/// # extern crate lockattr_runtime as lockattr;
/// use std::time::Duration;
/// use lockattr::store::{MemoryStore, QuorumOptions};
///
/// # fn main() -> Result<(), lockattr::LockError> {
/// let quorum = QuorumOptions::new()
///     .node_timeout(Duration::from_millis(200))
///     .store(MemoryStore::new())
///     .store(MemoryStore::new())
///     .store(MemoryStore::new())
///     .open()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct QuorumOptions {
    pub(crate) nodes: Vec<DynStore>,
    node_timeout: Option<Duration>,
}

impl QuorumOptions {
    /// Creates a builder with no stores and the default timeouts.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a store. It must share nothing with the others: no server, no machine, no disk.
    pub fn store(mut self, store: impl Store) -> Self {
        self.nodes.push(erase(store));
        self
    }

    /// Sets a fixed timeout for each request to each store. A grant that arrives later is released.
    ///
    /// The timeout is capped at a quarter of `expires`, and at a third of the locker's attempt timeout, which is a sixth
    /// of `expires` and between one and five seconds.
    ///
    /// By default, the quorum waits for a majority for up to 45% of the attempt timeout. The other stores get 1.5 times as
    /// long as the majority took, but at least 50 ms (less if `expires` is under a second).
    pub fn node_timeout(mut self, limit: Duration) -> Self {
        self.node_timeout = Some(limit);
        self
    }

    /// Builds the quorum, without sending a request.
    ///
    /// # Errors
    ///
    /// [`LockError::Setup`], see [`Quorum::new`].
    pub fn open(self) -> Result<Quorum, LockError> {
        validate_nodes(&self.nodes).map_err(setup_error)?;
        Ok(Quorum {
            nodes: self.nodes.into(),
            env: Arc::new(SystemEnv::new()),
            node_timeout: self.node_timeout,
        })
    }
}

impl fmt::Debug for QuorumOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QuorumOptions")
            .field("stores", &self.nodes.len())
            .field("node_timeout", &self.node_timeout)
            .finish()
    }
}

fn validate_nodes(nodes: &[DynStore]) -> Result<(), String> {
    let count = nodes.len();
    if count < MIN_NODES || count.is_multiple_of(2) {
        return Err(format!("a quorum needs an odd number of stores, at least {MIN_NODES}, but has {count}"));
    }

    for (number, node) in (1..).zip(nodes) {
        let lacks = [
            (
                Feature::TokenFloor,
                "raise a token to a floor, which a quorum needs for increasing fencing tokens",
            ),
            (
                Feature::OneStep,
                "acquire a key in one step, which a quorum requires; quorums cannot be nested",
            ),
        ];
        for (feature, what) in lacks {
            if !node.supports(feature) {
                return Err(format!("store {number} of the quorum ({}) cannot {what}", node.name()));
            }
        }
    }

    let range = common_ttl_range(nodes);
    if range.min > range.max {
        return Err(format!(
            "no `expires` suits all stores of the quorum: one requires at least {:?}, and another allows at \
             most {:?}",
            range.min, range.max
        ));
    }

    Ok(())
}

/// The TTLs that all nodes support.
pub(super) fn common_ttl_range(nodes: &[DynStore]) -> TtlRange {
    let ranges = || nodes.iter().map(|node| node.ttl_range());
    let all = TtlRange::default();
    TtlRange::new(
        ranges().map(|range| range.min).max().unwrap_or(all.min),
        ranges().map(|range| range.max).min().unwrap_or(all.max),
    )
}

/// The timeouts for a request about a lease of `ttl`. `wanted` is the user's `node_timeout`, if one is set.
pub(super) fn round_timeouts(wanted: Option<Duration>, ttl: Duration) -> RoundTimeouts {
    let usual = (ttl / 20).min(Duration::from_millis(50));
    let attempt = max_attempt_timeout(ttl);
    // `attempt` is the locker's timeout for one acquisition. It must cover two rounds of requests (acquire, then write
    // the token back), and preferably a third that releases the grants after a failure.
    match wanted {
        Some(wanted) => RoundTimeouts::fixed(wanted.min(attempt / 3).min(ttl / 4)),
        None => RoundTimeouts { for_majority: (attempt * 9 / 20).min(ttl / 4), for_stragglers: usual },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_timeouts_are_a_fraction_of_the_ttl() {
        let millis = Duration::from_millis;
        let limit = |wanted, ttl| round_timeouts(wanted, ttl).for_stragglers;
        assert_eq!(limit(None, millis(100)), millis(5));
        assert_eq!(limit(None, millis(60_000)), millis(50));
        assert_eq!(limit(Some(millis(200)), millis(60_000)), millis(200));
        assert_eq!(limit(Some(millis(200)), millis(400)), millis(100));
        assert!(limit(Some(millis(60_000)), millis(60_000)) < millis(1_700));
    }
}
