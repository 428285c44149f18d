//! The whole system: two clients, a store and a register, the network between them, and a clock. Also the
//! properties that must hold.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use stateright::{Model, Property};

use super::client::{Client, OwnerId, QueueGrant};
use super::moves::{Move, RemainingBudget};
use super::network::{Message, Network};
use super::server::Server;
use super::variants::Rules;
use crate::lease::Lease;
use crate::time::Moment;

/// One step of the clock, which all parts share. Anything may happen any number of times between two steps.
pub(super) const TICK: Duration = Duration::from_secs(1);

pub(super) const MUTUAL_EXCLUSION: &str = "never two believers";
pub(super) const GRANTS_DO_NOT_OVERLAP: &str = "grants never overlap";
pub(super) const TOKENS_INCREASE: &str = "tokens grow in the order of grants";
pub(super) const NO_STALE_WRITES: &str = "a stale write is never applied";
pub(super) const NO_LEAKED_LEASE: &str = "a lease that no client knows of is being given back";

/// The limits of the state space.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// How long a lease lasts, in ticks.
    pub(super) ttl: u8,
    /// How long a client waits while the other holds the key, in ticks.
    pub(super) wait: u8,
    /// When the clock stops.
    pub(super) ticks: u8,
    /// How many owners the clients create in total, not counting replacements that `Retry` requires.
    pub(super) owners: u8,
    /// How many acquire and renew requests they send in total.
    pub(super) requests: u8,
    /// How many of all messages arrive twice.
    pub(super) duplicates: u8,
    /// Whether a renewal may also request one tick instead of the TTL.
    pub(super) short_renewals: bool,
    /// Whether the store keeps a queue, and grants the key to the next waiter on release.
    pub(super) queue: bool,
}

impl Bounds {
    pub(super) fn ttl(self) -> Duration {
        TICK * u32::from(self.ttl)
    }

    pub(super) fn wait(self) -> Duration {
        TICK * u32::from(self.wait)
    }

    /// The TTLs that a renewal may request.
    pub(super) fn renewal_ttls(self) -> impl Iterator<Item = Duration> {
        [Some(self.ttl()), self.short_renewals.then_some(TICK)].into_iter().flatten()
    }
}

/// The moment `ticks` after the start. It is far from zero, where moments saturate.
pub(super) fn moment(ticks: u8) -> Moment {
    Moment::from_nanos(1_000_000_000_000) + TICK * u32::from(ticks)
}

/// The expiry assumed for a lease that a request without a response may get. Requests can take any time in this model.
pub(super) fn far_future() -> Moment {
    moment(u8::MAX)
}

pub(super) fn key() -> Arc<str> {
    static KEY: LazyLock<Arc<str>> = LazyLock::new(|| Arc::from("key"));
    Arc::clone(&KEY)
}

#[derive(Clone, Debug)]
pub(super) struct System {
    pub(super) rules: Rules,
    pub(super) bounds: Bounds,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    ticks: u8,
    clients: [Client; 2],
    network: Network,
    server: Server,
    requests: u8,
    duplicated: u8,
}

impl State {
    fn now(&self) -> Moment {
        moment(self.ticks)
    }

    fn holder_count(&self) -> usize {
        self.clients.iter().filter(|client| client.considers_lock_held(self.now())).count()
    }

    /// Whether the lease that the store holds is known to its client, or its queue grant is in flight.
    fn is_lease_tracked(&self) -> bool {
        self.server.holder(self.now()).is_none_or(|owner| {
            self.clients[usize::from(owner.client)].tracks_owner(owner)
                || self.network.carries_queue_grant(owner)
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Tick,
    Client(u8, Move),
    Deliver(Message),
    /// The message arrives, and will arrive once more.
    Duplicate(Message),
    /// The release of an abandoned owner reaches the store.
    Release(OwnerId),
    /// The store restarts without its record, which takes a tick.
    LoseRecord,
}

impl System {
    fn deliver(&self, state: &mut State, message: Message) {
        let rules = self.rules;
        let now = state.now();
        let lease = |owner: OwnerId, ttl| Lease::new(key(), owner.owner(), ttl);

        match message {
            Message::Acquire { owner, awaited, sent: asked } => {
                let asked = self.bounds.queue.then_some(asked);
                let lease = lease(owner, self.bounds.ttl());
                let response = state.server.acquire(rules, &lease, owner, asked, now);
                if awaited {
                    state.network.send(Message::Response { to: owner.client, response });
                }
            }
            Message::Renew { owner, ttl, awaited } => {
                let response = state.server.renew(rules, &lease(owner, ttl), owner, now);
                if awaited {
                    state.network.send(Message::Response { to: owner.client, response });
                }
            }
            Message::QueueGrant { owner, token, grant_number: grant, sent: asked } => {
                let turn = QueueGrant { owner, token, grant_number: grant, sent: asked };
                let client = &mut state.clients[usize::from(owner.client)];
                client.on_queue_grant(rules, now, &mut state.network, turn);
            }
            Message::Write { token, grant_number: grant } => {
                state.server.write(rules, token, grant);
                for client in &mut state.clients {
                    client.on_write_arrived(grant);
                }
            }
            Message::Response { to, response } => {
                let client = &mut state.clients[usize::from(to)];
                client.on_response(rules, self.bounds, now, &mut state.network, response);
            }
        }
    }
}

impl Model for System {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            ticks: 0,
            clients: [Client::new(0), Client::new(1)],
            network: Network::default(),
            server: Server::default(),
            requests: 0,
            duplicated: 0,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        if state.ticks < self.bounds.ticks {
            actions.push(Action::Tick);
            if self.rules.may_lose_record() && state.server.has_issued_token() {
                actions.push(Action::LoseRecord);
            }
        }

        let owners_used = state.clients.iter().map(|client| client.owners_created).sum();
        let left = RemainingBudget {
            owners: self.bounds.owners.saturating_sub(owners_used),
            requests: self.bounds.requests - state.requests,
        };

        // The clients are symmetric, so client 0 always starts first.
        let begun = if owners_used > 0 { 2 } else { 1 };
        let mut moves = Vec::new();
        for (index, client) in (0..).zip(&state.clients[..begun]) {
            client.enabled_moves(self.bounds, left, state.now(), &mut moves);
            actions.extend(moves.drain(..).map(|action| Action::Client(index, action)));
        }

        let left = state.clients.iter().flat_map(|client| &client.abandoned);
        actions.extend(left.map(|(owner, _)| Action::Release(*owner)));

        for message in state.network.distinct() {
            actions.push(Action::Deliver(message));
            // A duplicate response would be ignored.
            let once = matches!(message, Message::Response { .. } | Message::QueueGrant { .. });
            if !once && state.duplicated < self.bounds.duplicates {
                actions.push(Action::Duplicate(message));
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        match action {
            Action::Tick | Action::LoseRecord => {
                if action == Action::LoseRecord {
                    state.server.lose_record();
                }

                state.ticks += 1;
                let now = state.now();
                state.server.check_expiry(now);
                for client in &mut state.clients {
                    client.check_expiry(now, &mut state.network);
                }
            }
            Action::Client(index, todo) => {
                state.requests += u8::from(todo.sends_request());
                let now = state.now();
                state.clients[usize::from(index)].apply_move(self.bounds, now, &mut state.network, todo);
            }
            Action::Release(owner) => {
                let now = state.now();
                let lease = Lease::new(key(), owner.owner(), self.bounds.ttl());
                let (response, next) = state.server.release(self.rules, &lease, owner, now);
                if let Some(QueueGrant { owner, token, grant_number: grant, sent: asked }) = next {
                    state.network.send(Message::QueueGrant {
                        owner,
                        token,
                        grant_number: grant,
                        sent: asked,
                    });
                }
                state.clients[usize::from(owner.client)].on_release_response(owner, response);
            }
            Action::Deliver(message) => {
                state.network.remove(message);
                self.deliver(&mut state, message);
            }
            Action::Duplicate(message) => {
                state.duplicated += 1;
                self.deliver(&mut state, message);
            }
        }

        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(MUTUAL_EXCLUSION, |_, state: &State| state.holder_count() < 2),
            Property::always(GRANTS_DO_NOT_OVERLAP, |_, state: &State| {
                !state.server.violations.grants_overlapped
            }),
            Property::always(TOKENS_INCREASE, |_, state: &State| !state.server.violations.token_did_not_grow),
            Property::always(NO_STALE_WRITES, |_, state: &State| {
                !state.server.violations.stale_write_applied
            }),
            // A duplicate request that arrives after all responses may leak a lease, since a store remembers only one
            // previous owner.
            Property::always(NO_LEAKED_LEASE, |model: &Self, state: &State| {
                model.bounds.duplicates > 0 || state.is_lease_tracked()
            }),
            Property::sometimes("a lock is taken", |_, state: &State| state.holder_count() > 0),
            Property::sometimes("a lock is taken over after it ran out", |_, state: &State| {
                state.server.took_over() && state.holder_count() > 0
            }),
            Property::sometimes("a lock is renewed", |model: &Self, state: &State| {
                state.clients.iter().any(|client| client.has_renewed(model.bounds.ttl()))
            }),
            Property::sometimes("an answer is lost and asking again helps", |_, state: &State| {
                state.clients.iter().any(Client::recovered_lost_grant)
            }),
        ]
    }
}
