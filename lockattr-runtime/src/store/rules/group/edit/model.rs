//! Checks every interleaving of the reads and edits of three callers for two permits, a writer and a clock.

use std::hash::{Hash, Hasher};

use stateright::{Model, Property};

use super::tests::{Outcome, Pending, Request, TWO_PERMITS, at, lease};
use crate::lease::Mode;
use crate::rt::model_check::{assert_all_properties_hold, assert_violates, extra_depth_from_env};
use crate::store::rules::group::permits_in_use;
use crate::store::rules::record_data::RecordData;

const SCRIPTS: [(Mode, &[Request]); 4] = [
    (TWO_PERMITS, &[Request::Renew, Request::Release]),
    (TWO_PERMITS, &[Request::Acquire]),
    (TWO_PERMITS, &[Request::Acquire]),
    (Mode::Exclusive, &[Request::Acquire]),
];

#[derive(Clone, Debug)]
struct State {
    record: RecordData,
    seconds: u32,
    /// Each caller's number of finished requests, and what its current one has read.
    callers: [(usize, Option<(RecordData, u32)>); 4],
    last: Outcome,
}

impl State {
    fn key(&self) -> impl Eq + Hash + '_ {
        fn key(record: &RecordData) -> impl Eq + Hash + '_ {
            (record.owner, record.token, &record.holder.label)
        }
        let callers = self
            .callers
            .each_ref()
            .map(|(done, read)| (done, read.as_ref().map(|(record, at)| (key(record), at))));
        (key(&self.record), self.seconds, callers, self.last)
    }
}

impl PartialEq for State {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.key().hash(hasher);
    }
}

struct Edits {
    /// The number of a condition that the store ignores, or zero.
    ignored: u8,
}

impl Model for Edits {
    type State = State;
    /// The next step of a caller, or else the clock's.
    type Action = Option<u8>;

    fn init_states(&self) -> Vec<State> {
        let mut record = RecordData::default();
        let join = Pending {
            lease: lease(0, TWO_PERMITS),
            request: Request::Acquire,
            snapshot: record.clone(),
            at: at(0),
        };
        join.write(&mut record, false, 0);
        vec![State { record, seconds: 1, callers: Default::default(), last: Outcome::Other }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Option<u8>>) {
        actions.extend(
            (0..4).filter(|&n| state.callers[usize::from(n)].0 < SCRIPTS[usize::from(n)].1.len()).map(Some),
        );
        actions.extend((state.seconds < 2 + u32::from(extra_depth_from_env())).then_some(None));
    }

    fn next_state(&self, state: &State, action: Option<u8>) -> Option<State> {
        let mut next = State { last: Outcome::Other, ..state.clone() };
        let Some(caller) = action else { return Some(State { seconds: state.seconds + 1, ..next }) };
        let (mode, requests) = SCRIPTS[usize::from(caller)];
        let (done, read) = &mut next.callers[usize::from(caller)];
        if let Some((snapshot, seconds)) = read.take() {
            let pending = Pending {
                lease: lease(caller.into(), mode),
                request: requests[*done],
                snapshot,
                at: at(seconds),
            };
            next.last = pending.write(&mut next.record, true, self.ignored);
            *done += 1;
        } else {
            *read = Some((state.record.clone(), state.seconds));
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("equals a step", |_, state: &State| state.last != Outcome::Wrong),
            Property::always("within the limit", |_, state: &State| {
                permits_in_use(&state.record, &lease(9, TWO_PERMITS), at(state.seconds).now) <= 2
            }),
            Property::sometimes("merges", |_, state: &State| state.last == Outcome::Merged),
        ]
    }
}

#[test]
fn edits_equal_steps_in_every_interleaving() {
    assert_all_properties_hold("edits", Edits { ignored: 0 });
}

#[test]
fn an_edit_without_its_limit_admits_too_many() {
    assert_violates("no limit", Edits { ignored: 5 }, "within the limit");
}

#[test]
fn an_edit_without_its_head_passes_a_writer() {
    assert_violates("no head", Edits { ignored: 2 }, "equals a step");
}
