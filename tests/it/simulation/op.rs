//! The recorded state of one lock call, and of the guard that it got.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lockattr::Held;

use super::wish::Wish;

/// One lock call of the program under test.
#[expect(clippy::struct_excessive_bools, reason = "the events are independent")]
#[derive(Debug)]
pub(super) struct Op {
    pub(super) machine: usize,
    pub(super) wish: Wish,
    pub(super) started: Duration,
    /// When it acquired the lock or failed; `None` while it waits.
    pub(super) answered: Option<Duration>,
    /// When its lease was force-released.
    pub(super) forced: Option<Duration>,
    /// Whether its machine was paused, its clock jumped, or its locker was shut down.
    pub(super) disturbed: bool,
    /// The keys whose last renewal got no response, or got it when the lease had all but expired.
    pub(super) unanswered_renewals: BTreeSet<Arc<str>>,
    pub(super) store_said_lost: bool,
    pub(super) body_alive: bool,
    pub(super) lost: bool,
    pub(super) belief: Option<Belief>,
}

impl Op {
    /// After a forced release, the holder may consider its lease valid until its next renewal, but no longer than the
    /// lease would have lasted.
    pub(super) fn is_excused(&self, now: Duration) -> bool {
        self.forced.is_some_and(|forced| now <= forced + self.wish.expires)
    }
}

/// The holder's view of a lock that it acquired.
#[derive(Clone, Debug)]
pub(super) struct Belief {
    pub(super) tokens: Vec<(String, u64)>,
    pub(super) held: Held,
    pub(super) ended: bool,
}

impl Belief {
    pub(super) fn has(&self, key: &str, token: u64) -> bool {
        self.tokens.iter().any(|(mine, number)| mine == key && *number == token)
    }
}
