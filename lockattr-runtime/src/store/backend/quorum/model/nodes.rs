//! The model's nodes, each with a record on which the real `rules::ops` run; and the variants of the algorithm, most of
//! which have one deliberate bug.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use uuid::Uuid;

use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Lease, Owner, Renewed};
use crate::store::backend::quorum::votes;
use crate::store::rules::clock::ClockReading;
use crate::store::rules::ops::{Acquire, Release, Renew, step};
use crate::store::rules::record_data::RecordData;
use crate::time::Moment;

pub(super) const NODES: usize = 3;
pub(super) const CLIENTS: usize = 2;

const TTL: Duration = Duration::from_secs(60);
const KEY: &str = "key";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    /// The real algorithm.
    Sound,
    /// The client gets the largest token although only the nodes that granted it have it.
    NoWriteBack,
    /// The token is written to a node whoever holds the key there, and that counts as a confirmation.
    WriteBackToAnyone,
    /// One confirmation of the token is enough.
    OneConfirmation,
    /// A majority of the responses that arrived in time decides.
    MajorityOfAnswers,
    /// A grant that arrives too late is not released.
    LateAnswersForgotten,
    /// One node may restart without its records.
    NodeForgetsItsCounter,
    /// The same, and tokens come from clocks, as they really do.
    NodeForgets,
}

impl Rules {
    pub(super) fn forgets(self) -> bool {
        matches!(self, Self::NodeForgetsItsCounter | Self::NodeForgets)
    }

    /// The verdict on these responses. A node that timed out has an error.
    pub(super) fn verdict(self, responses: Vec<Result<Acquired, StoreError>>) -> votes::Verdict {
        match self {
            Self::MajorityOfAnswers => {
                let in_time: Vec<_> = responses.into_iter().flatten().map(Ok).collect();
                votes::acquired(&in_time)
            }
            _ => votes::acquired(&responses),
        }
    }

    /// Whether enough nodes have confirmed the token of a grant.
    pub(super) fn confirmed(self, responses: &votes::Answers<Renewed>) -> bool {
        let needed = if self == Self::OneConfirmation { 1 } else { votes::majority(NODES) };
        votes::confirmed(responses, needed).is_some()
    }

    /// The wall clock of a node. After a restart it is ahead of all tokens that were given out before.
    fn wall(self, after_restart: bool) -> Duration {
        Duration::from_micros(if self == Self::NodeForgets && after_restart { 100 } else { 0 })
    }
}

/// An owner, identified by the number of its attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Name(pub(super) u8);

impl Name {
    fn lease(self) -> Lease {
        Lease::new(KEY, Owner::from_uuid(Uuid::from_u128(u128::from(self.0) + 1)), TTL)
    }
}

/// The clocks are frozen. A lease expires only by an action of the model.
fn now() -> Moment {
    Moment::from_nanos(1_000_000_000_000)
}

/// A node, and the requests and responses in flight to and from it.
#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    record: RecordData,
    /// The clients' attempts that got the key on this node, in this order.
    pub(super) had: Vec<Name>,
    /// The successful attempts that counted this node towards their majority.
    pub(super) counted: BTreeSet<Name>,
    pub(super) requests: BTreeSet<Request>,
    /// Each client's response from this node to its latest request.
    pub(super) heard: [Option<Heard>; CLIENTS],
}

/// A request in flight to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Request {
    Acquire(Name),
    /// Raises the token of this owner's lease: the write-back.
    Raise(Name, u64),
    Release(Name),
}

/// A response that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Heard {
    Granted(u64),
    Taken,
    Spent,
    /// The response to a write-back: whether the lease was still the client's.
    Raised(bool),
}

impl Node {
    pub(super) fn acquire(&mut self, variant: Rules, attempt: Name, after_restart: bool) -> Heard {
        let at = ClockReading { now: now(), wall: variant.wall(after_restart) };
        let response = step(&mut self.record, Acquire(&attempt.lease()), at);
        match response.expect("a token below the largest").0 {
            Acquired::Granted { token, .. } => {
                self.had.push(attempt);
                Heard::Granted(token.get())
            }
            Acquired::Taken { .. } | Acquired::OtherMode { .. } => Heard::Taken,
            Acquired::Spent => Heard::Spent,
        }
    }

    /// Raises the token. Returns whether that counts as a confirmation.
    pub(super) fn raise(&mut self, variant: Rules, attempt: Name, token: u64) -> bool {
        if variant == Rules::WriteBackToAnyone {
            self.record.token = self.record.token.max(token);
            return true;
        }
        let at = ClockReading { now: now(), wall: Duration::ZERO };
        let raised = Lease { ttl: TTL / 2, token_floor: Some(token), ..attempt.lease() };
        matches!(step(&mut self.record, Renew(&raised), at), Ok((Renewed::Renewed { .. }, _)))
    }

    pub(super) fn release(&mut self, attempt: Name) {
        let at = ClockReading { now: now(), wall: Duration::ZERO };
        step(&mut self.record, Release(&attempt.lease(), None), at).expect("a release does not fail");
    }

    /// The owner whose lease the node keeps.
    pub(super) fn holder(&self) -> Option<Owner> {
        self.record.owner.filter(|_| self.record.expires > Some(now()))
    }

    pub(super) fn is_held_by(&self, attempt: Name) -> bool {
        self.holder() == Some(attempt.lease().owner)
    }

    pub(super) fn run_out(&mut self) {
        self.record.expires = self.record.expires.map(|_| now());
    }

    pub(super) fn forget(&mut self) {
        self.record = RecordData::default();
    }

    /// The parts of a node that make two states of the model different.
    fn seen(&self) -> impl Ord + Hash {
        let RecordData { owner, last_owner, token, expires, .. } = self.record;
        let record = (owner, last_owner, token, expires);
        (record, &self.had, &self.counted, &self.requests, &self.heard)
    }
}

impl Ord for Node {
    fn cmp(&self, other: &Self) -> Ordering {
        self.seen().cmp(&other.seen())
    }
}

impl PartialOrd for Node {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Node {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Node {}

impl Hash for Node {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.seen().hash(state);
    }
}

impl Heard {
    /// Converts a response for `votes`. A missing one is an error.
    pub(super) fn acquired(response: Option<Self>) -> Result<Acquired, StoreError> {
        match response {
            Some(Self::Granted(token)) => {
                Ok(Acquired::Granted { token: FencingToken::new(token), remaining: TTL })
            }
            Some(Self::Taken) => Ok(Acquired::Taken { remaining: TTL, holder: None, queued: false }),
            Some(Self::Spent) => Ok(Acquired::Spent),
            Some(Self::Raised(_)) | None => Err(StoreError::unknown("no answer in time")),
        }
    }

    pub(super) fn renewed(response: Option<Self>) -> Result<Renewed, StoreError> {
        match response {
            Some(Self::Raised(true)) => Ok(Renewed::Renewed { remaining: TTL }),
            Some(Self::Raised(false)) => Ok(Renewed::Lost),
            _ => Err(StoreError::unknown("no answer in time")),
        }
    }
}
