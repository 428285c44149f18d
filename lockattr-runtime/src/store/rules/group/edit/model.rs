//! Checks every interleaving of the reads and edits of three processes with permits, a writer and a clock.

use std::hash::{Hash, Hasher};
use std::num::NonZeroU32;

use stateright::{Model, Property};

use super::reference::Flaw;
use super::tests::{Outcome, Pending, Request, TWO_PERMITS, at, lease};
use crate::lease::Mode;
use crate::rt::model_check::{assert_all_properties_hold, assert_violates, extra_depth_from_env};
use crate::store::rules::group::permits_in_use;
use crate::store::rules::record_data::RecordData;

const FOUR_PERMITS: Mode = Mode::Permits(NonZeroU32::new(4).unwrap());

/// The requests of one write, each with the number of its lease.
type Write = &'static [(u32, Request)];

/// The writes of each process. The last is a writer.
const ALONE: [&[Write]; 4] = [
    &[&[(0, Request::Renew)], &[(0, Request::Release)]],
    &[&[(1, Request::Acquire)]],
    &[&[(2, Request::Acquire)]],
    &[&[(WRITER, Request::Acquire)]],
];
/// The third process stands for a request that the second has sent again. Lease 4 holds the key at first, beside lease 0.
const COMBINED: [&[Write]; 4] = [
    &[&[(5, Request::Acquire)], &[(0, Request::Release), (4, Request::ReleaseWithMinHold)]],
    &[&[(1, Request::Acquire), (2, Request::Acquire)]],
    &[&[(2, Request::Acquire)]],
    &[&[(WRITER, Request::Acquire)]],
];
const WRITER: u32 = 3;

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
    scripts: [&'static [Write]; 4],
    mode: Mode,
    /// The leases that hold the key at first.
    holders: &'static [u32],
    flaw: Option<Flaw>,
}

fn alone(flaw: Option<Flaw>) -> Edits {
    Edits { scripts: ALONE, mode: TWO_PERMITS, holders: &[0], flaw }
}

fn combined(flaw: Option<Flaw>) -> Edits {
    Edits { scripts: COMBINED, mode: FOUR_PERMITS, holders: &[0, 4], flaw }
}

impl Model for Edits {
    type State = State;
    /// The next step of a caller, or else the clock's.
    type Action = Option<u8>;

    fn init_states(&self) -> Vec<State> {
        let mut record = RecordData::default();
        for &holder in self.holders {
            Pending::alone(lease(holder, self.mode), Request::Acquire, &record, at(0))
                .write(&mut record, false, None);
        }
        vec![State { record, seconds: 1, callers: Default::default(), last: Outcome::Other }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Option<u8>>) {
        actions.extend(
            (0..4)
                .filter(|&n| state.callers[usize::from(n)].0 < self.scripts[usize::from(n)].len())
                .map(Some),
        );
        actions.extend((state.seconds < 2 + u32::from(extra_depth_from_env())).then_some(None));
    }

    fn next_state(&self, state: &State, action: Option<u8>) -> Option<State> {
        let mut next = State { last: Outcome::Other, ..state.clone() };
        let Some(caller) = action else { return Some(State { seconds: state.seconds + 1, ..next }) };
        let (done, read) = &mut next.callers[usize::from(caller)];
        if let Some((snapshot, seconds)) = read.take() {
            let step = |&(number, request): &(u32, Request)| {
                (lease(number, if number == WRITER { Mode::Exclusive } else { self.mode }), request)
            };
            let steps = self.scripts[usize::from(caller)][*done].iter().map(step).collect();
            let pending = Pending { steps, snapshot, at: at(seconds) };
            next.last = pending.write(&mut next.record, true, self.flaw);
            *done += 1;
        } else {
            *read = Some((state.record.clone(), state.seconds));
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("equals a step", |_, state: &State| state.last != Outcome::Wrong),
            Property::always("within the limit", |model: &Self, state: &State| {
                let in_use = permits_in_use(&state.record, &lease(9, model.mode), at(state.seconds).now);
                matches!(model.mode, Mode::Permits(count) if in_use <= count.get() as usize)
            }),
            Property::sometimes("merges", |model: &Self, state: &State| {
                state.last == Outcome::Merged(model.scripts[1][0].len())
            }),
        ]
    }
}

#[test]
fn edits_equal_steps_in_every_interleaving() {
    assert_all_properties_hold("edits", alone(None));
    assert_all_properties_hold("combined edits", combined(None));
}

#[test]
fn an_edit_without_its_limit_admits_too_many() {
    for model in [alone, combined] {
        assert_violates("no limit", model(Some(Flaw::Ignores(5))), "within the limit");
    }
}

#[test]
fn an_edit_without_its_head_passes_a_writer() {
    for model in [alone, combined] {
        assert_violates("no head", model(Some(Flaw::Ignores(2))), "equals a step");
    }
}

#[test]
fn a_combined_edit_must_check_each_joiner_raise_their_tokens_and_reach_the_replicas() {
    for flaw in [Flaw::ChecksFirstJoiner, Flaw::StaleTokens, Flaw::SkipsReplicas] {
        assert_violates(format!("{flaw:?}"), combined(Some(flaw)), "equals a step");
    }
}
