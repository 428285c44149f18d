//! The script: what goes wrong, when, and how often.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use crate::rt::sync::Mutex;
use crate::store::contract::Feature;

/// A kind of request to a store, as [`Faults`] name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Verb {
    /// `acquire`, `join` and `acquire_many`. For several keys it is one request if the store takes them in
    /// one step, otherwise one for each key.
    Acquire,
    /// `renew`.
    Renew,
    /// `release` and `release_many`. For several keys it is one request if the store takes them in one step,
    /// otherwise one for each key.
    Release,
    /// `inspect`.
    Inspect,
    /// `list`.
    List,
    /// `force_release`.
    ForceRelease,
    /// `collect`.
    Collect,
    /// `audit`.
    Audit,
    /// `reopen`.
    Reopen,
}

/// One way in which a request goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// The request reaches the store only after this delay, even if its caller has gone away.
    LateRequest(Duration),
    /// The store acts at once, but its answer comes after this delay.
    LateAnswer(Duration),
    /// The store acts and answers as usual, and acts a second time after this delay.
    Repeat(Duration),
    /// The store acts, but its answer is lost: the caller gets an unknown outcome.
    LoseAnswer,
    /// The request never reaches the store, and the caller gets an unknown outcome.
    LoseRequest,
    /// The store refuses the request, and does nothing.
    Refuse,
    /// The request never reaches the store, and the caller never gets an answer.
    Hang,
}

/// The script of a [`FaultStore`](super::FaultStore). Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<Mutex<Script>>);

#[derive(Debug, Default)]
struct Script {
    next: HashMap<Verb, VecDeque<Fault>>,
    always: HashMap<Verb, Fault>,
    cut: Option<Fault>,
    hidden: HashSet<Feature>,
    calls: HashMap<Verb, usize>,
    arrived: usize,
}

impl Faults {
    /// The next request of this verb that has no fault yet gets this one.
    pub fn once(&self, verb: Verb, fault: Fault) {
        self.times(verb, 1, fault);
    }

    /// The next `count` requests of this verb that have no fault yet get this one.
    pub fn times(&self, verb: Verb, count: usize, fault: Fault) {
        self.script().next.entry(verb).or_default().extend(std::iter::repeat_n(fault, count));
    }

    /// Every request of this verb gets this fault, after those of [`once`](Self::once) and
    /// [`times`](Self::times), until [`heal`](Self::heal).
    pub fn always(&self, verb: Verb, fault: Fault) {
        self.script().always.insert(verb, fault);
    }

    /// Every request is lost, whatever else the script says, until [`heal`](Self::heal).
    pub fn cut(&self) {
        self.cut_with(Fault::LoseRequest);
    }

    /// Every request gets this fault, whatever else the script says, until [`heal`](Self::heal).
    pub fn cut_with(&self, fault: Fault) {
        self.script().cut = Some(fault);
    }

    /// Forgets every fault. Requests that already hang or are late stay so.
    pub fn heal(&self) {
        let mut script = self.script();
        script.cut = None;
        script.next.clear();
        script.always.clear();
    }

    /// Makes the store report that it does not support `feature`.
    pub fn hide(&self, feature: Feature) {
        self.script().hidden.insert(feature);
    }

    /// How many requests of this verb have been made.
    #[must_use]
    pub fn calls(&self, verb: Verb) -> usize {
        self.script().calls.get(&verb).copied().unwrap_or_default()
    }

    /// How many [late requests](Fault::LateRequest) the store has answered.
    pub(crate) fn arrived(&self) -> usize {
        self.script().arrived
    }

    pub(super) fn arrive(&self) {
        self.script().arrived += 1;
    }

    pub(super) fn hides(&self, feature: Feature) -> bool {
        self.script().hidden.contains(&feature)
    }

    /// Counts a request, and returns its fault.
    pub(super) fn take(&self, verb: Verb) -> Option<Fault> {
        let mut script = self.script();
        *script.calls.entry(verb).or_default() += 1;
        script
            .cut
            .or_else(|| script.next.get_mut(&verb).and_then(VecDeque::pop_front))
            .or_else(|| script.always.get(&verb).copied())
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.0.lock()
    }
}
