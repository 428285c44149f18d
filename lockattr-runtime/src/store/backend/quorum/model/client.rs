//! The model's client. It acts on verdicts as `grant.rs` does.

use super::nodes::{Heard, NODES, Name, Node, Request, Rules};
use crate::store::backend::quorum::votes::{Verdict, may_hold};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    #[default]
    Idle,
    Asking,
    Writing {
        token: u64,
    },
    Holding,
}

/// A set of nodes.
pub(super) type Nodes = [bool; NODES];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) me: usize,
    /// The client's last attempt.
    pub(super) name: Name,
    pub(super) phase: Phase,
    /// The largest token that any client had been given before this attempt began.
    pub(super) floor: u64,
}

impl Client {
    pub(super) fn begin(&mut self, attempt: Name, floor: u64, nodes: &mut [Node; NODES]) {
        (self.name, self.phase, self.floor) = (attempt, Phase::Asking, floor);
        for node in nodes {
            node.heard[self.me] = None;
            node.requests.insert(Request::Acquire(attempt));
        }
    }

    /// Whether the client waits for a response to `request`.
    pub(super) fn waits_for(&self, request: Request) -> bool {
        match request {
            Request::Acquire(attempt) => self.name == attempt && self.phase == Phase::Asking,
            Request::Raise(attempt, token) => self.name == attempt && self.phase == Phase::Writing { token },
            Request::Release(_) => false,
        }
    }

    /// The sets of responses with which the client may proceed: all that it has, none, or any set that is enough.
    pub(super) fn choices(&self, variant: Rules, nodes: &[Node; NODES]) -> Vec<Nodes> {
        if matches!(self.phase, Phase::Idle | Phase::Holding) {
            return Vec::new();
        }
        let responded: Nodes = std::array::from_fn(|node| nodes[node].heard[self.me].is_some());
        let subsets = (0..1_u8 << NODES).map(|bits| std::array::from_fn(|node| bits >> node & 1 == 1));
        let possible =
            subsets.filter(|subset: &Nodes| (0..NODES).all(|node| responded[node] || !subset[node]));
        possible
            .filter(|subset| {
                *subset == responded || *subset == [false; NODES] || self.is_enough(variant, nodes, *subset)
            })
            .collect()
    }

    fn is_enough(&self, variant: Rules, nodes: &[Node; NODES], with: Nodes) -> bool {
        let response = |node: usize| nodes[node].heard[self.me].filter(|_| with[node]);
        match self.phase {
            Phase::Asking => {
                let verdict =
                    variant.verdict((0..NODES).map(|node| Heard::acquired(response(node))).collect());
                matches!(verdict, Verdict::Granted { .. } | Verdict::WriteBack { .. })
            }
            _ => {
                variant.confirmed(&(0..NODES).map(|node| Heard::renewed(response(node))).collect::<Vec<_>>())
            }
        }
    }

    /// Proceeds with the responses of these nodes. Returns the token if the client has acquired the lock.
    pub(super) fn go_on(&mut self, variant: Rules, with: Nodes, nodes: &mut [Node; NODES]) -> Option<u64> {
        let in_time: Vec<_> =
            (0..NODES).map(|node| nodes[node].heard[self.me].filter(|_| with[node])).collect();
        let token = match self.phase {
            Phase::Asking => self.asked(variant, &in_time, nodes),
            Phase::Writing { token } => self.written(variant, token, &in_time, nodes),
            Phase::Idle | Phase::Holding => None,
        };
        if let Some(token) = token {
            self.phase = Phase::Holding;
            for (node, response) in nodes.iter_mut().zip(in_time) {
                let counts = match response {
                    // Without a write-back, the majority consists of the nodes that have the token.
                    Some(Heard::Granted(carried)) => carried == token || variant == Rules::NoWriteBack,
                    Some(Heard::Raised(is_ours)) => is_ours,
                    Some(Heard::Taken | Heard::Spent) | None => false,
                };
                if counts {
                    node.counted.insert(self.name);
                }
            }
        }
        if !matches!(self.phase, Phase::Writing { .. }) {
            for node in nodes {
                node.heard[self.me] = None;
            }
        }
        token
    }

    fn asked(&mut self, variant: Rules, in_time: &[Option<Heard>], nodes: &mut [Node; NODES]) -> Option<u64> {
        for (node, in_time) in nodes.iter_mut().zip(in_time) {
            if in_time.is_none()
                && let Some(response) = node.heard[self.me]
            {
                self.hear_late(variant, response, node);
            }
        }
        let responses = || in_time.iter().map(|response| Heard::acquired(*response));
        match variant.verdict(responses().collect()) {
            Verdict::Granted { token, .. } => Some(token.get()),
            Verdict::WriteBack { token } if variant == Rules::NoWriteBack => Some(token.get()),
            Verdict::WriteBack { token } => {
                let token = token.get();
                self.phase = Phase::Writing { token };
                for (node, in_time) in nodes.iter_mut().zip(in_time) {
                    // Remember the nodes that granted the lease in time: they get the token, and if too few confirm it,
                    // the lease is released on them.
                    node.heard[self.me] = in_time.filter(|response| matches!(response, Heard::Granted(_)));
                    if node.heard[self.me].is_some() {
                        node.requests.insert(Request::Raise(self.name, token));
                    }
                }
                None
            }
            Verdict::Taken { .. } | Verdict::Spent | Verdict::Failed => {
                self.phase = Phase::Idle;
                for (node, result) in nodes.iter_mut().zip(responses()) {
                    if may_hold(&result) {
                        node.requests.insert(Request::Release(self.name));
                    }
                }
                None
            }
        }
    }

    fn written(
        &mut self,
        variant: Rules,
        token: u64,
        in_time: &[Option<Heard>],
        nodes: &mut [Node; NODES],
    ) -> Option<u64> {
        let responses: Vec<_> = in_time.iter().map(|response| Heard::renewed(*response)).collect();
        if variant.confirmed(&responses) {
            return Some(token);
        }
        self.phase = Phase::Idle;
        for node in nodes.iter_mut().filter(|node| node.heard[self.me].is_some()) {
            node.requests.insert(Request::Release(self.name));
        }
        None
    }

    /// Handles a response to `acquire` that arrives after the client has stopped waiting for it.
    pub(super) fn hear_late(&self, variant: Rules, response: Heard, node: &mut Node) {
        hear_late(variant, self.name, response, node);
    }
}

/// Handles a response to `attempt`'s `acquire` that arrives after its client has stopped waiting for it.
pub(super) fn hear_late(variant: Rules, attempt: Name, response: Heard, node: &mut Node) {
    if may_hold(&Heard::acquired(Some(response))) && variant != Rules::LateAnswersForgotten {
        node.requests.insert(Request::Release(attempt));
    }
}
