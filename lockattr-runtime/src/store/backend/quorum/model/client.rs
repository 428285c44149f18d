//! The model's client. It acts on verdicts as `grant.rs` does.

use super::nodes::{AttemptId, NODES, Node, Request, Response, Variant};
use crate::store::backend::quorum::votes::{AcquireVerdict, node_may_hold_lease};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Idle,
    Acquiring,
    WritingBack {
        token: u64,
    },
    Holding,
}

/// A set of nodes.
pub(super) type NodeSet = [bool; NODES];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) index: usize,
    /// The client's last attempt.
    pub(super) attempt: AttemptId,
    pub(super) phase: Phase,
    /// The largest token that any client had been given before this attempt began.
    pub(super) token_floor: u64,
}

impl Client {
    pub(super) fn begin(&mut self, attempt: AttemptId, floor: u64, nodes: &mut [Node; NODES]) {
        (self.attempt, self.phase, self.token_floor) = (attempt, Phase::Acquiring, floor);
        for node in nodes {
            node.responses[self.index] = None;
            node.requests.insert(Request::Acquire(attempt));
        }
    }

    /// Whether the client waits for a response to `request`.
    pub(super) fn waits_for(&self, request: Request) -> bool {
        match request {
            Request::Acquire(attempt) => self.attempt == attempt && self.phase == Phase::Acquiring,
            Request::RaiseToken(attempt, token) => {
                self.attempt == attempt && self.phase == Phase::WritingBack { token }
            }
            Request::Release(_) => false,
        }
    }

    /// The sets of responses with which the client may proceed: all that it has, none, or any set that is enough.
    pub(super) fn possible_response_sets(&self, variant: Variant, nodes: &[Node; NODES]) -> Vec<NodeSet> {
        if matches!(self.phase, Phase::Idle | Phase::Holding) {
            return Vec::new();
        }
        let responded: NodeSet = std::array::from_fn(|node| nodes[node].responses[self.index].is_some());
        let subsets = (0..1_u8 << NODES).map(|bits| std::array::from_fn(|node| bits >> node & 1 == 1));
        let possible =
            subsets.filter(|subset: &NodeSet| (0..NODES).all(|node| responded[node] || !subset[node]));
        possible
            .filter(|subset| {
                *subset == responded || *subset == [false; NODES] || self.is_enough(variant, nodes, *subset)
            })
            .collect()
    }

    fn is_enough(&self, variant: Variant, nodes: &[Node; NODES], with: NodeSet) -> bool {
        let response = |node: usize| nodes[node].responses[self.index].filter(|_| with[node]);
        match self.phase {
            Phase::Acquiring => {
                let verdict =
                    variant.verdict((0..NODES).map(|node| Response::to_acquired(response(node))).collect());
                matches!(verdict, AcquireVerdict::Granted { .. } | AcquireVerdict::NeedsTokenWriteBack { .. })
            }
            _ => variant.is_confirmed(
                &(0..NODES).map(|node| Response::to_renewed(response(node))).collect::<Vec<_>>(),
            ),
        }
    }

    /// Proceeds with the responses of these nodes. Returns the token if the client has acquired the lock.
    pub(super) fn proceed(
        &mut self,
        variant: Variant,
        with: NodeSet,
        nodes: &mut [Node; NODES],
    ) -> Option<u64> {
        let in_time: Vec<_> =
            (0..NODES).map(|node| nodes[node].responses[self.index].filter(|_| with[node])).collect();
        let token = match self.phase {
            Phase::Acquiring => self.finish_acquire_round(variant, &in_time, nodes),
            Phase::WritingBack { token } => self.finish_write_back(variant, token, &in_time, nodes),
            Phase::Idle | Phase::Holding => None,
        };
        if let Some(token) = token {
            self.phase = Phase::Holding;
            for (node, response) in nodes.iter_mut().zip(in_time) {
                let counts = match response {
                    // Without a write-back, the majority consists of the nodes that have the token.
                    Some(Response::Granted(carried)) => carried == token || variant == Variant::NoWriteBack,
                    Some(Response::TokenRaised(is_ours)) => is_ours,
                    Some(Response::Held | Response::Spent) | None => false,
                };
                if counts {
                    node.counted_by.insert(self.attempt);
                }
            }
        }
        if !matches!(self.phase, Phase::WritingBack { .. }) {
            for node in nodes {
                node.responses[self.index] = None;
            }
        }
        token
    }

    fn finish_acquire_round(
        &mut self,
        variant: Variant,
        in_time: &[Option<Response>],
        nodes: &mut [Node; NODES],
    ) -> Option<u64> {
        for (node, in_time) in nodes.iter_mut().zip(in_time) {
            if in_time.is_none()
                && let Some(response) = node.responses[self.index]
            {
                self.on_late_response(variant, response, node);
            }
        }
        let responses = || in_time.iter().map(|response| Response::to_acquired(*response));
        match variant.verdict(responses().collect()) {
            AcquireVerdict::Granted { token, .. } => Some(token.get()),
            AcquireVerdict::NeedsTokenWriteBack { token } if variant == Variant::NoWriteBack => {
                Some(token.get())
            }
            AcquireVerdict::NeedsTokenWriteBack { token } => {
                let token = token.get();
                self.phase = Phase::WritingBack { token };
                for (node, in_time) in nodes.iter_mut().zip(in_time) {
                    // Remember the nodes that granted the lease in time: they get the token, and if too few confirm it,
                    // the lease is released on them.
                    node.responses[self.index] =
                        in_time.filter(|response| matches!(response, Response::Granted(_)));
                    if node.responses[self.index].is_some() {
                        node.requests.insert(Request::RaiseToken(self.attempt, token));
                    }
                }
                None
            }
            AcquireVerdict::Taken { .. } | AcquireVerdict::Spent | AcquireVerdict::TooFewResponses => {
                self.phase = Phase::Idle;
                for (node, result) in nodes.iter_mut().zip(responses()) {
                    if node_may_hold_lease(&result) {
                        node.requests.insert(Request::Release(self.attempt));
                    }
                }
                None
            }
        }
    }

    fn finish_write_back(
        &mut self,
        variant: Variant,
        token: u64,
        in_time: &[Option<Response>],
        nodes: &mut [Node; NODES],
    ) -> Option<u64> {
        let responses: Vec<_> = in_time.iter().map(|response| Response::to_renewed(*response)).collect();
        if variant.is_confirmed(&responses) {
            return Some(token);
        }
        self.phase = Phase::Idle;
        for node in nodes.iter_mut().filter(|node| node.responses[self.index].is_some()) {
            node.requests.insert(Request::Release(self.attempt));
        }
        None
    }

    /// Handles a response to `acquire` that arrives after the client has stopped waiting for it.
    pub(super) fn on_late_response(&self, variant: Variant, response: Response, node: &mut Node) {
        on_late_response(variant, self.attempt, response, node);
    }
}

/// Handles a response to `attempt`'s `acquire` that arrives after its client has stopped waiting for it.
pub(super) fn on_late_response(variant: Variant, attempt: AttemptId, response: Response, node: &mut Node) {
    if node_may_hold_lease(&Response::to_acquired(Some(response)))
        && variant != Variant::LateGrantsNotReleased
    {
        node.requests.insert(Request::Release(attempt));
    }
}
