//! The whole model: clients, nodes, the requests between them, and the properties that must hold.

use stateright::{Model, Property};

use super::client::{Client, NodeSet, Phase, on_late_response};
use super::nodes::{AttemptId, CLIENTS, NODES, Node, Request, Response, Variant};

pub(super) const TOKEN_ORDER_PROPERTY: &str = "tokens grow in the order of grants";
pub(super) const NO_LEAK_PROPERTY: &str = "a lease that no client knows of is being given back";

#[derive(Clone, Debug)]
pub(super) struct System {
    pub(super) variant: Variant,
    /// How many attempts all clients make together.
    pub(super) attempts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    clients: [Client; CLIENTS],
    /// The nodes are alike, so the model sorts them, and has fewer states to search.
    nodes: [Node; NODES],
    attempts: u8,
    successes: Vec<SuccessfulAttempt>,
    /// Whether a node has forgotten its records.
    has_lost_data: bool,
}

/// An attempt that acquired the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct SuccessfulAttempt {
    attempt: AttemptId,
    token: u64,
    /// The token must be larger than this one.
    token_floor: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Begin(usize),
    Deliver(usize, Request),
    /// A client proceeds with the responses of these nodes.
    Proceed(usize, NodeSet),
    ExpireLease(usize),
    LoseData(usize),
}

impl State {
    /// Whether the tokens of all successful attempts increase in the order in which they held the lock.
    fn tokens_are_in_order(&self) -> bool {
        let had_before = |one: &SuccessfulAttempt, other: &SuccessfulAttempt| {
            let both = self
                .nodes
                .iter()
                .filter(|node| [one, other].iter().all(|success| node.counted_by.contains(&success.attempt)));
            let position = |node: &Node, success: &SuccessfulAttempt| {
                node.grant_order.iter().position(|attempt| *attempt == success.attempt)
            };
            both.into_iter().any(|node| position(node, one) < position(node, other))
        };
        let pairs =
            self.successes.iter().flat_map(|one| self.successes.iter().map(move |other| (one, other)));
        let mut pairs = pairs.filter(|(one, other)| one.attempt != other.attempt);
        self.successes.iter().all(|success| success.token > success.token_floor)
            && pairs.all(|(one, other)| {
                one.token < other.token || one.token > other.token && !had_before(one, other)
            })
    }

    /// Whether each lease belongs to a client that knows of it, or is being released.
    fn has_no_leaked_lease(&self) -> bool {
        let mut names = (0..self.attempts).map(AttemptId);
        names.all(|attempt| {
            // A client that acquired the lock releases it itself.
            let is_known =
                self.clients.iter().any(|client| client.attempt == attempt && client.phase != Phase::Idle)
                    || self.successes.iter().any(|success| success.attempt == attempt);
            is_known
                || self.nodes.iter().all(|node| {
                    !node.is_held_by(attempt) || node.requests.contains(&Request::Release(attempt))
                })
        })
    }

    fn deliver(&mut self, variant: Variant, index: usize, request: Request) {
        let node = &mut self.nodes[index];
        node.requests.remove(&request);
        let waiting = self.clients.iter().find(|client| client.waits_for(request));
        match request {
            Request::Acquire(attempt) => {
                let response = node.acquire(variant, attempt, self.has_lost_data);
                match waiting {
                    Some(client) => node.responses[client.index] = Some(response),
                    None => on_late_response(variant, attempt, response, node),
                }
            }
            Request::RaiseToken(attempt, token) => {
                let is_ours = node.raise_token(variant, attempt, token);
                if let Some(client) = waiting {
                    node.responses[client.index] = Some(Response::TokenRaised(is_ours));
                }
            }
            Request::Release(attempt) => node.release(attempt),
        }
    }
}

impl Model for System {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            clients: std::array::from_fn(|me| Client {
                index: me,
                attempt: AttemptId(u8::MAX),
                ..Client::default()
            }),
            nodes: Default::default(),
            attempts: 0,
            successes: Vec::new(),
            has_lost_data: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // The clients are alike, so the first to begin is always client 0.
        let begun = if state.attempts > 0 { CLIENTS } else { 1 };
        for client in &state.clients[..begun] {
            // A holder may stop forever at any moment. Then it sends nothing more, or starts a new attempt.
            if matches!(client.phase, Phase::Idle | Phase::Holding) && state.attempts < self.attempts {
                actions.push(Action::Begin(client.index));
            }
            let choices = client.possible_response_sets(self.variant, &state.nodes);
            actions.extend(choices.into_iter().map(|with| Action::Proceed(client.index, with)));
        }

        for (index, node) in state.nodes.iter().enumerate() {
            // The end of a lease makes no difference until another request comes to the node.
            let others =
                node.requests.iter().filter(|request| !matches!(request, Request::Release(_))).count();
            for request in &node.requests {
                if !matches!(request, Request::Release(_)) || others > 0 {
                    actions.push(Action::Deliver(index, *request));
                }
            }

            if node.holder().is_some() && others > 0 {
                actions.push(Action::ExpireLease(index));
            }
            if self.variant.allows_data_loss()
                && !state.has_lost_data
                && !node.counted_by.is_empty()
                && others > 0
            {
                actions.push(Action::LoseData(index));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();

        match action {
            Action::Begin(index) => {
                let floor = state.successes.iter().map(|success| success.token).max().unwrap_or_default();
                let attempt = AttemptId(state.attempts);
                state.attempts += 1;
                state.clients[index].begin(attempt, floor, &mut state.nodes);
            }
            Action::Deliver(node, request) => state.deliver(self.variant, node, request),
            Action::Proceed(index, with) => {
                let client = &mut state.clients[index];
                let token = client.proceed(self.variant, with, &mut state.nodes);
                state.successes.extend(token.map(|token| SuccessfulAttempt {
                    attempt: client.attempt,
                    token,
                    token_floor: client.token_floor,
                }));
            }
            Action::ExpireLease(node) => state.nodes[node].expire_lease(),
            Action::LoseData(node) => {
                state.nodes[node].lose_data();
                state.has_lost_data = true;
            }
        }

        state.nodes.sort();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(TOKEN_ORDER_PROPERTY, |_, state: &State| state.tokens_are_in_order()),
            Property::always(NO_LEAK_PROPERTY, |_, state: &State| state.has_no_leaked_lease()),
            Property::sometimes("two clients have it one after the other", |_, state: &State| {
                state.successes.len() > 1
            }),
            Property::sometimes("a second token is written back", |_, state: &State| {
                let is_writing = |client: &Client| matches!(client.phase, Phase::WritingBack { .. });
                !state.successes.is_empty() && state.clients.iter().any(is_writing)
            }),
        ]
    }
}
