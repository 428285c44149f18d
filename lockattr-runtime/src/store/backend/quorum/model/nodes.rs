//! The model's nodes, each with a record on which the real `rules::ops` run; and the variants of the algorithm, most of
//! which have one deliberate bug.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use uuid::Uuid;

use crate::error::StoreError;
use crate::lease::{Acquired, FencingToken, Lease, Owner, Renewed, TakenReason};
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
pub(super) enum Variant {
    /// The real algorithm.
    Sound,
    /// The client gets the largest token although only the nodes that granted it have it.
    NoWriteBack,
    /// The token is written to a node whoever holds the key there, and that counts as a confirmation.
    WriteBackToAnyone,
    /// One confirmation of the token is enough.
    OneConfirmation,
    /// A majority of the responses that arrived in time decides.
    MajorityOfResponses,
    /// A grant that arrives too late is not released.
    LateGrantsNotReleased,
    /// One node may restart without its records.
    NodeForgetsItsCounter,
    /// The same, and tokens come from clocks, as they really do.
    NodeForgetsButHasClock,
}

impl Variant {
    pub(super) fn allows_data_loss(self) -> bool {
        matches!(self, Self::NodeForgetsItsCounter | Self::NodeForgetsButHasClock)
    }

    /// The verdict on these responses. A node that timed out has an error.
    pub(super) fn verdict(self, responses: Vec<Result<Acquired, StoreError>>) -> votes::AcquireVerdict {
        match self {
            Self::MajorityOfResponses => {
                let in_time: Vec<_> = responses.into_iter().flatten().map(Ok).collect();
                votes::tally_acquire(&in_time)
            }
            _ => votes::tally_acquire(&responses),
        }
    }

    /// Whether enough nodes have confirmed the token of a grant.
    pub(super) fn is_confirmed(self, responses: &votes::NodeResponses<Renewed>) -> bool {
        let needed = if self == Self::OneConfirmation { 1 } else { votes::majority_size(NODES) };
        votes::renewed_ttl_on_majority(responses, needed).is_some()
    }

    /// The wall clock of a node. After a restart it is ahead of all tokens that were given out before.
    fn wall_clock(self, after_restart: bool) -> Duration {
        Duration::from_micros(if self == Self::NodeForgetsButHasClock && after_restart { 100 } else { 0 })
    }
}

/// An owner, identified by the number of its attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct AttemptId(pub(super) u8);

impl AttemptId {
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
    pub(super) grant_order: Vec<AttemptId>,
    /// The successful attempts that counted this node towards their majority.
    pub(super) counted_by: BTreeSet<AttemptId>,
    pub(super) requests: BTreeSet<Request>,
    /// Each client's response from this node to its latest request.
    pub(super) responses: [Option<Response>; CLIENTS],
}

/// A request in flight to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Request {
    Acquire(AttemptId),
    /// Raises the token of this owner's lease: the write-back.
    RaiseToken(AttemptId, u64),
    Release(AttemptId),
}

/// A response that a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Response {
    Granted(u64),
    Held,
    Spent,
    /// The response to a write-back: whether the lease was still the client's.
    TokenRaised(bool),
}

impl Node {
    pub(super) fn acquire(&mut self, variant: Variant, attempt: AttemptId, after_restart: bool) -> Response {
        let at = ClockReading { now: now(), wall: variant.wall_clock(after_restart) };
        let response = step(&mut self.record, Acquire(&attempt.lease()), at);
        match response.expect("a token below the largest").0 {
            Acquired::Granted { token, .. } => {
                self.grant_order.push(attempt);
                Response::Granted(token.get())
            }
            Acquired::Taken { .. } | Acquired::OtherMode { .. } => Response::Held,
            Acquired::Spent => Response::Spent,
        }
    }

    /// Raises the token. Returns whether that counts as a confirmation.
    pub(super) fn raise_token(&mut self, variant: Variant, attempt: AttemptId, token: u64) -> bool {
        if variant == Variant::WriteBackToAnyone {
            self.record.token = self.record.token.max(token);
            return true;
        }
        let at = ClockReading { now: now(), wall: Duration::ZERO };
        let raised = Lease { ttl: TTL / 2, token_floor: Some(token), ..attempt.lease() };
        matches!(step(&mut self.record, Renew(&raised), at), Ok((Renewed::Renewed { .. }, _)))
    }

    pub(super) fn release(&mut self, attempt: AttemptId) {
        let at = ClockReading { now: now(), wall: Duration::ZERO };
        step(&mut self.record, Release(&attempt.lease(), None), at).expect("a release does not fail");
    }

    /// The owner whose lease the node keeps.
    pub(super) fn holder(&self) -> Option<Owner> {
        self.record.owner.filter(|_| self.record.expires > Some(now()))
    }

    pub(super) fn is_held_by(&self, attempt: AttemptId) -> bool {
        self.holder() == Some(attempt.lease().owner)
    }

    pub(super) fn expire_lease(&mut self) {
        self.record.expires = self.record.expires.map(|_| now());
    }

    pub(super) fn lose_data(&mut self) {
        self.record = RecordData::default();
    }

    /// The parts of a node that make two states of the model different.
    fn comparison_key(&self) -> impl Ord + Hash {
        let RecordData { owner, last_owner, token, expires, .. } = self.record;
        let record = (owner, last_owner, token, expires);
        (record, &self.grant_order, &self.counted_by, &self.requests, &self.responses)
    }
}

impl Ord for Node {
    fn cmp(&self, other: &Self) -> Ordering {
        self.comparison_key().cmp(&other.comparison_key())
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
        self.comparison_key().hash(state);
    }
}

impl Response {
    /// Converts a response for `votes`. A missing one is an error.
    pub(super) fn to_acquired(response: Option<Self>) -> Result<Acquired, StoreError> {
        match response {
            Some(Self::Granted(token)) => Ok(Acquired::granted(FencingToken::new(token), TTL)),
            Some(Self::Held) => Ok(Acquired::taken(TTL, None, TakenReason::Busy)),
            Some(Self::Spent) => Ok(Acquired::Spent),
            Some(Self::TokenRaised(_)) | None => Err(StoreError::unknown("no answer in time")),
        }
    }

    pub(super) fn to_renewed(response: Option<Self>) -> Result<Renewed, StoreError> {
        match response {
            Some(Self::TokenRaised(true)) => Ok(Renewed::Renewed { remaining: TTL }),
            Some(Self::TokenRaised(false)) => Ok(Renewed::Lost),
            _ => Err(StoreError::unknown("no answer in time")),
        }
    }
}
