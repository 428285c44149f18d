//! The fault configuration: which requests fail, how, and how often.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crate::rt::sync::Mutex;
use crate::store::contract::Feature;

/// A store operation that [`Faults`] can target.
#[doc(alias = "Operation")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verb {
    /// `acquire`. Multiple keys count as one request if the store acquires them
    /// atomically, and as one per key otherwise.
    Acquire,
    /// `renew`.
    Renew,
    /// `release`. Multiple keys are counted as for [`Acquire`](Self::Acquire).
    Release,
    /// `inspect` and `waiters`.
    Inspect,
    /// `list`.
    List,
    /// `administer`, for either kind of forced release.
    ForceRelease,
    /// `collect`.
    Collect,
    /// `audit`.
    Audit,
    /// `administer`, to reopen a window.
    Reopen,
    /// `administer`, to pause or resume.
    Pause,
}

/// A failure to inject into a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The request reaches the store after this delay, even if the caller has been cancelled.
    LateRequest(Duration),
    /// The request is applied immediately, but the response is delayed.
    LateAnswer(Duration),
    /// The request completes normally, and a duplicate is applied after this delay.
    Repeat(Duration),
    /// The request is applied, but the response is lost. The caller gets an unknown outcome.
    LoseAnswer,
    /// The request never reaches the store, and the caller gets an unknown outcome.
    LoseRequest,
    /// The request is rejected and has no effect.
    Refuse,
    /// The request never reaches the store, and the call never completes.
    Hang,
}

/// The fault configuration of a [`FaultStore`](super::FaultStore), shared between clones.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Mutex<FaultState>>);

#[derive(Debug, Default)]
struct FaultState {
    queued: HashMap<Verb, VecDeque<Fault>>,
    always: HashMap<Verb, Fault>,
    partition: Option<Fault>,
    hidden_features: HashSet<Feature>,
    calls: HashMap<Verb, usize>,
    late_requests_completed: usize,
}

impl Faults {
    /// Queues `fault` for one `verb` request, after any faults already queued.
    pub fn once(&self, verb: Verb, fault: Fault) {
        self.times(verb, 1, fault);
    }

    /// Queues `fault` for `count` `verb` requests, after any faults already queued.
    pub fn times(&self, verb: Verb, count: usize, fault: Fault) {
        self.state().queued.entry(verb).or_default().extend(std::iter::repeat_n(fault, count));
    }

    /// Injects `fault` into every `verb` request until [`heal`](Self::heal). Faults queued with
    /// [`once`](Self::once) and [`times`](Self::times) come first.
    pub fn always(&self, verb: Verb, fault: Fault) {
        self.state().always.insert(verb, fault);
    }

    /// Simulates a network partition: every request is lost until [`heal`](Self::heal). Overrides all other
    /// faults.
    #[doc(alias = "partition")]
    pub fn cut(&self) {
        self.cut_with(Fault::LoseRequest);
    }

    /// Injects `fault` into every request until [`heal`](Self::heal). Overrides all other faults.
    pub fn cut_with(&self, fault: Fault) {
        self.state().partition = Some(fault);
    }

    /// Clears all faults. Requests that are already hanging or delayed are unaffected.
    pub fn heal(&self) {
        let mut state = self.state();
        state.partition = None;
        state.queued.clear();
        state.always.clear();
    }

    /// Makes the store report that it does not support `feature`.
    pub fn hide(&self, feature: Feature) {
        self.state().hidden_features.insert(feature);
    }

    /// Returns the number of `verb` requests made so far.
    #[must_use]
    pub fn calls(&self, verb: Verb) -> usize {
        self.state().calls.get(&verb).copied().unwrap_or_default()
    }

    /// How many [late requests](Fault::LateRequest) the store has completed.
    pub(crate) fn late_requests_completed(&self) -> usize {
        self.state().late_requests_completed
    }

    pub(super) fn record_late_request_completed(&self) {
        self.state().late_requests_completed += 1;
    }

    pub(super) fn is_feature_hidden(&self, feature: Feature) -> bool {
        self.state().hidden_features.contains(&feature)
    }

    /// Counts a `verb` request, and returns the fault to inject into it, if any. A queued fault is used up.
    pub(super) fn count_call_and_take_fault(&self, verb: Verb) -> Option<Fault> {
        let mut state = self.state();
        *state.calls.entry(verb).or_default() += 1;
        state
            .partition
            .or_else(|| state.queued.get_mut(&verb).and_then(VecDeque::pop_front))
            .or_else(|| state.always.get(&verb).copied())
    }

    fn state(&self) -> MutexGuard<'_, FaultState> {
        self.0.lock()
    }
}
