//! A client. It does with the verdicts what `grant.rs` does.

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
    pub(super) fn begin(&mut self, name: Name, floor: u64, nodes: &mut [Node; NODES]) {
        (self.name, self.phase, self.floor) = (name, Phase::Asking, floor);
        for node in nodes {
            node.heard[self.me] = None;
            node.requests.insert(Request::Acquire(name));
        }
    }

    /// Whether the client waits for an answer to `request`.
    pub(super) fn waits_for(&self, request: Request) -> bool {
        match request {
            Request::Acquire(name) => self.name == name && self.phase == Phase::Asking,
            Request::Raise(name, token) => self.name == name && self.phase == Phase::Writing { token },
            Request::Release(_) => false,
        }
    }

    /// The sets of answers with which the client may go on: all that it has, none, or any set that is enough.
    pub(super) fn choices(&self, rules: Rules, nodes: &[Node; NODES]) -> Vec<Nodes> {
        if matches!(self.phase, Phase::Idle | Phase::Holding) {
            return Vec::new();
        }
        let heard: Nodes = std::array::from_fn(|node| nodes[node].heard[self.me].is_some());
        let subsets = (0..1_u8 << NODES).map(|bits| std::array::from_fn(|node| bits >> node & 1 == 1));
        let possible = subsets.filter(|subset: &Nodes| (0..NODES).all(|node| heard[node] || !subset[node]));
        possible
            .filter(|subset| {
                *subset == heard || *subset == [false; NODES] || self.is_enough(rules, nodes, *subset)
            })
            .collect()
    }

    fn is_enough(&self, rules: Rules, nodes: &[Node; NODES], with: Nodes) -> bool {
        let heard = |node: usize| nodes[node].heard[self.me].filter(|_| with[node]);
        match self.phase {
            Phase::Asking => {
                let verdict = rules.verdict((0..NODES).map(|node| Heard::acquired(heard(node))).collect());
                matches!(verdict, Verdict::Granted { .. } | Verdict::WriteBack { .. })
            }
            _ => rules.confirmed(&(0..NODES).map(|node| Heard::renewed(heard(node))).collect::<Vec<_>>()),
        }
    }

    /// Goes on with these answers. Returns the token if the client is told that it has the lock.
    pub(super) fn go_on(&mut self, rules: Rules, with: Nodes, nodes: &mut [Node; NODES]) -> Option<u64> {
        let in_time: Vec<_> =
            (0..NODES).map(|node| nodes[node].heard[self.me].filter(|_| with[node])).collect();
        let token = match self.phase {
            Phase::Asking => self.asked(rules, &in_time, nodes),
            Phase::Writing { token } => self.written(rules, token, &in_time, nodes),
            Phase::Idle | Phase::Holding => None,
        };
        if let Some(token) = token {
            self.phase = Phase::Holding;
            for (node, heard) in nodes.iter_mut().zip(in_time) {
                let counts = match heard {
                    // Without a write-back, the majority consists of the nodes that have the token.
                    Some(Heard::Granted(carried)) => carried == token || rules == Rules::NoWriteBack,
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

    fn asked(&mut self, rules: Rules, in_time: &[Option<Heard>], nodes: &mut [Node; NODES]) -> Option<u64> {
        for (node, in_time) in nodes.iter_mut().zip(in_time) {
            if in_time.is_none()
                && let Some(heard) = node.heard[self.me]
            {
                self.hear_late(rules, heard, node);
            }
        }
        let answers = || in_time.iter().map(|heard| Heard::acquired(*heard));
        match rules.verdict(answers().collect()) {
            Verdict::Granted { token, .. } => Some(token.get()),
            Verdict::WriteBack { token } if rules == Rules::NoWriteBack => Some(token.get()),
            Verdict::WriteBack { token } => {
                let token = token.get();
                self.phase = Phase::Writing { token };
                for (node, in_time) in nodes.iter_mut().zip(in_time) {
                    // Remember the nodes that granted the lease in time: they get the token, and if too few
                    // confirm it, they get the lease back.
                    node.heard[self.me] = in_time.filter(|heard| matches!(heard, Heard::Granted(_)));
                    if node.heard[self.me].is_some() {
                        node.requests.insert(Request::Raise(self.name, token));
                    }
                }
                None
            }
            Verdict::Taken { .. } | Verdict::Spent | Verdict::Failed => {
                self.phase = Phase::Idle;
                for (node, answer) in nodes.iter_mut().zip(answers()) {
                    if may_hold(&answer) {
                        node.requests.insert(Request::Release(self.name));
                    }
                }
                None
            }
        }
    }

    fn written(
        &mut self,
        rules: Rules,
        token: u64,
        in_time: &[Option<Heard>],
        nodes: &mut [Node; NODES],
    ) -> Option<u64> {
        let answers: Vec<_> = in_time.iter().map(|heard| Heard::renewed(*heard)).collect();
        if rules.confirmed(&answers) {
            return Some(token);
        }
        self.phase = Phase::Idle;
        for node in nodes.iter_mut().filter(|node| node.heard[self.me].is_some()) {
            node.requests.insert(Request::Release(self.name));
        }
        None
    }

    /// Handles an answer to `acquire` that comes after the client has stopped waiting for it.
    pub(super) fn hear_late(&self, rules: Rules, heard: Heard, node: &mut Node) {
        hear_late(rules, self.name, heard, node);
    }
}

/// Handles an answer to the `acquire` of `name` that comes after its client has stopped waiting for it.
pub(super) fn hear_late(rules: Rules, name: Name, heard: Heard, node: &mut Node) {
    if may_hold(&Heard::acquired(Some(heard))) && rules != Rules::LateAnswersForgotten {
        node.requests.insert(Request::Release(name));
    }
}
