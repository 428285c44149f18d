//! The whole model: clients, nodes, the requests between them, and the properties that must hold.

use stateright::{Model, Property};

use super::client::{Client, Nodes, Phase, hear_late};
use super::nodes::{CLIENTS, Heard, NODES, Name, Node, Request, Rules};

pub(super) const TOKENS: &str = "tokens grow in the order of grants";
pub(super) const LEFT_OVER: &str = "a lease that no client knows of is being given back";

#[derive(Clone, Debug)]
pub(super) struct System {
    pub(super) rules: Rules,
    /// How many attempts all clients make together.
    pub(super) attempts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    clients: [Client; CLIENTS],
    /// The nodes are alike, so the model sorts them, and has fewer states to search.
    nodes: [Node; NODES],
    attempts: u8,
    told: Vec<Told>,
    /// Whether a node has forgotten its records.
    forgot: bool,
}

/// An attempt that acquired the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Told {
    name: Name,
    token: u64,
    /// The token must be larger than this one.
    floor: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Begin(usize),
    Arrive(usize, Request),
    /// A client proceeds with the responses of these nodes.
    GoOn(usize, Nodes),
    RunOut(usize),
    Forget(usize),
}

impl State {
    /// Whether the tokens of all successful attempts increase in the order in which they held the lock.
    fn is_in_order(&self) -> bool {
        let had_before = |one: &Told, other: &Told| {
            let both = self
                .nodes
                .iter()
                .filter(|node| [one, other].iter().all(|success| node.counted.contains(&success.name)));
            let position =
                |node: &Node, success: &Told| node.had.iter().position(|attempt| *attempt == success.name);
            both.into_iter().any(|node| position(node, one) < position(node, other))
        };
        let pairs = self.told.iter().flat_map(|one| self.told.iter().map(move |other| (one, other)));
        let mut pairs = pairs.filter(|(one, other)| one.name != other.name);
        self.told.iter().all(|success| success.token > success.floor)
            && pairs.all(|(one, other)| {
                one.token < other.token || one.token > other.token && !had_before(one, other)
            })
    }

    /// Whether each lease belongs to a client that knows of it, or is being released.
    fn is_looked_after(&self) -> bool {
        let mut names = (0..self.attempts).map(Name);
        names.all(|attempt| {
            // A client that acquired the lock releases it itself.
            let is_known =
                self.clients.iter().any(|client| client.name == attempt && client.phase != Phase::Idle)
                    || self.told.iter().any(|success| success.name == attempt);
            is_known
                || self.nodes.iter().all(|node| {
                    !node.is_held_by(attempt) || node.requests.contains(&Request::Release(attempt))
                })
        })
    }

    fn arrive(&mut self, variant: Rules, index: usize, request: Request) {
        let node = &mut self.nodes[index];
        node.requests.remove(&request);
        let waiting = self.clients.iter().find(|client| client.waits_for(request));
        match request {
            Request::Acquire(attempt) => {
                let response = node.acquire(variant, attempt, self.forgot);
                match waiting {
                    Some(client) => node.heard[client.me] = Some(response),
                    None => hear_late(variant, attempt, response, node),
                }
            }
            Request::Raise(attempt, token) => {
                let is_ours = node.raise(variant, attempt, token);
                if let Some(client) = waiting {
                    node.heard[client.me] = Some(Heard::Raised(is_ours));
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
            clients: std::array::from_fn(|me| Client { me, name: Name(u8::MAX), ..Client::default() }),
            nodes: Default::default(),
            attempts: 0,
            told: Vec::new(),
            forgot: false,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        // The clients are alike, so the first to begin is always client 0.
        let begun = if state.attempts > 0 { CLIENTS } else { 1 };
        for client in &state.clients[..begun] {
            // A holder may stop forever at any moment. Then it sends nothing more, or starts a new attempt.
            if matches!(client.phase, Phase::Idle | Phase::Holding) && state.attempts < self.attempts {
                actions.push(Action::Begin(client.me));
            }
            let choices = client.choices(self.rules, &state.nodes);
            actions.extend(choices.into_iter().map(|with| Action::GoOn(client.me, with)));
        }
        for (index, node) in state.nodes.iter().enumerate() {
            // The end of a lease makes no difference until another request comes to the node.
            let others =
                node.requests.iter().filter(|request| !matches!(request, Request::Release(_))).count();
            for request in &node.requests {
                if !matches!(request, Request::Release(_)) || others > 0 {
                    actions.push(Action::Arrive(index, *request));
                }
            }
            if node.holder().is_some() && others > 0 {
                actions.push(Action::RunOut(index));
            }
            if self.rules.forgets() && !state.forgot && !node.counted.is_empty() && others > 0 {
                actions.push(Action::Forget(index));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Begin(index) => {
                let floor = state.told.iter().map(|success| success.token).max().unwrap_or_default();
                let attempt = Name(state.attempts);
                state.attempts += 1;
                state.clients[index].begin(attempt, floor, &mut state.nodes);
            }
            Action::Arrive(node, request) => state.arrive(self.rules, node, request),
            Action::GoOn(index, with) => {
                let client = &mut state.clients[index];
                let token = client.go_on(self.rules, with, &mut state.nodes);
                state.told.extend(token.map(|token| Told { name: client.name, token, floor: client.floor }));
            }
            Action::RunOut(node) => state.nodes[node].run_out(),
            Action::Forget(node) => {
                state.nodes[node].forget();
                state.forgot = true;
            }
        }
        state.nodes.sort();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(TOKENS, |_, state: &State| state.is_in_order()),
            Property::always(LEFT_OVER, |_, state: &State| state.is_looked_after()),
            Property::sometimes("two clients have it one after the other", |_, state: &State| {
                state.told.len() > 1
            }),
            Property::sometimes("a second token is written back", |_, state: &State| {
                let is_writing = |client: &Client| matches!(client.phase, Phase::Writing { .. });
                !state.told.is_empty() && state.clients.iter().any(is_writing)
            }),
        ]
    }
}
