//! The recorded state of one lock call, and of the guard that it got.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lockattr::Held;

use super::call_spec::{CallSpec, CallStyle};

/// One lock call of the program under test.
#[expect(clippy::struct_excessive_bools, reason = "the events are independent")]
#[derive(Debug)]
pub(super) struct CallState {
    pub(super) machine: usize,
    pub(super) spec: CallSpec,
    pub(super) started_at: Duration,
    /// When it acquired the lock or failed; `None` while it waits.
    pub(super) wait_ended_at: Option<Duration>,
    /// When its body reported success.
    pub(super) succeeded_at: Option<Duration>,
    /// When its lease was force-released.
    pub(super) force_released_at: Option<Duration>,
    /// Whether its machine was paused, its clock jumped, or its locker was shut down.
    pub(super) machine_disrupted: bool,
    /// The keys whose last renewal got no response, or got it when the lease had all but expired.
    pub(super) unconfirmed_renewals: BTreeSet<Arc<str>>,
    pub(super) store_reported_lost: bool,
    pub(super) body_alive: bool,
    /// Whether its body has returned or panicked.
    pub(super) body_ended: bool,
    /// If its body was cut off, until when its keys must stay locked.
    pub(super) settles_until: Duration,
    pub(super) lost: bool,
    pub(super) view: Option<HolderView>,
}

impl CallState {
    /// Whether its body started under the grant of `key` that has this token.
    pub(super) fn has_run_under(&self, key: &str, token: u64) -> bool {
        self.view.as_ref().is_some_and(|view| view.has_token(key, token))
    }

    /// Whether its body has started, but has not reached its end.
    pub(super) fn is_unfinished(&self, style: CallStyle) -> bool {
        self.spec.style == style && self.view.is_some() && !self.body_ended
    }

    /// Whether it is entitled to use its window and to start its minimum hold.
    pub(super) fn counts_as_run(&self) -> bool {
        if self.spec.rerun_failed { self.succeeded_at.is_some() } else { self.view.is_some() }
    }

    /// After a forced release, the holder may consider its lease valid until its next renewal, but no longer than the
    /// lease would have lasted.
    pub(super) fn may_be_unaware_of_forced_release(&self, now: Duration) -> bool {
        self.force_released_at.is_some_and(|forced| now <= forced + self.spec.expires)
    }
}

/// The holder's view of a lock that it acquired.
#[derive(Clone, Debug)]
pub(super) struct HolderView {
    pub(super) tokens: Vec<(String, u64)>,
    pub(super) held: Held,
    pub(super) ended: bool,
}

impl HolderView {
    pub(super) fn has_token(&self, key: &str, token: u64) -> bool {
        self.tokens.iter().any(|(mine, number)| mine == key && *number == token)
    }
}
