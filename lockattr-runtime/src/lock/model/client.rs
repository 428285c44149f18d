//! A client: the real decisions (`Retry`, `Cleanup`, `Validity`), and around them the model's version of the wait loop,
//! the keeper and the guard. What a client does by itself is in `moves.rs`.

use std::time::Duration;

use uuid::Uuid;

use super::network::{Answer, Network};
use super::system::{Bounds, far};
use super::variants::Rules;
use crate::error::LossCause;
use crate::held::validity::{Cleanup, Standing, Validity};
use crate::lease::{Owner, Released};
use crate::lock::state::retry::{Answer as Attempt, News, Next, Retry};
use crate::time::Moment;

/// An owner, as the model writes it: `number` counts the owners that a client has drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Name {
    pub(super) client: u8,
    number: u8,
}

impl Name {
    pub(super) fn owner(self) -> Owner {
        Owner::from_uuid(Uuid::from_u128(u128::from(self.client) << 8 | u128::from(self.number)))
    }

    pub(super) fn of(owner: Owner) -> Self {
        let [.., client, number] = *owner.as_uuid().as_bytes();
        Self { client, number }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Client {
    pub(super) me: u8,
    /// How many owners it has drawn; the last is in use.
    pub(super) owners: u8,
    pub(super) phase: Phase,
    /// Owners that it does not use any more, with what the store may hold for them. It goes on releasing that.
    pub(super) left: Vec<(Name, Cleanup)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Idle,
    Acquiring {
        retry: Retry,
        state: Cleanup,
        /// When the attempt was sent whose answer the client waits for; none between two attempts.
        sent: Option<Moment>,
    },
    Holding(Holding),
    /// The lock is lost, and the body may not be gone yet.
    Lost(Cleanup),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holding {
    pub(super) term: Validity,
    pub(super) state: Cleanup,
    pub(super) token: u64,
    pub(super) grant: u8,
    /// When the renewal was sent whose answer the client waits for.
    pub(super) renewing: Option<Moment>,
    pub(super) body: Body,
    /// Whether an answer was lost, and the same owner asked again and was told of the same grant.
    after_lost_answer: bool,
}

/// What the store says about a grant of its queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) owner: Name,
    pub(super) token: u64,
    pub(super) grant: u8,
    pub(super) asked: Moment,
}

/// How far the body has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Body {
    #[default]
    Running,
    /// It has seen that the lock is held, and is about to write, after a pause of any length.
    Writing,
    Done,
}

impl Client {
    pub(super) fn new(me: u8) -> Self {
        Self { me, owners: 0, phase: Phase::Idle, left: Vec::new() }
    }

    /// The owner in use.
    pub(super) fn name(&self) -> Name {
        Name { client: self.me, number: self.owners }
    }

    /// Whether its guard says, at `now`, that the lock is held.
    pub(super) fn believes(&self, now: Moment) -> bool {
        matches!(&self.phase, Phase::Holding(holding) if holding.term.clone().check(now) == Standing::Held)
    }

    /// Whether the client acquires, holds or gives back a lease of `owner`.
    pub(super) fn knows_of(&self, owner: Name) -> bool {
        self.uses(owner) || self.left.iter().any(|(left, _)| *left == owner)
    }

    fn uses(&self, owner: Name) -> bool {
        self.name() == owner && self.phase != Phase::Idle
    }

    /// Whether a renewal has moved the deadline of the held lease, with leases of `ttl`.
    pub(super) fn has_renewed(&self, ttl: Duration) -> bool {
        matches!(&self.phase, Phase::Holding(Holding { term, .. }) if term.stop_at() > term.entered() + ttl)
    }

    /// Whether the client learned of its grant only after an answer had been lost.
    pub(super) fn was_told_again(&self) -> bool {
        matches!(self.phase, Phase::Holding(Holding { after_lost_answer: true, .. }))
    }

    /// Does what a lease does that is dropped before it is granted.
    pub(super) fn give_up(&mut self, mut state: Cleanup, network: &mut Network) {
        network.forget(self.me);
        state.not_answered();
        self.leave(self.name(), state);
    }

    /// Goes on releasing what the store may hold for `owner`.
    pub(super) fn leave(&mut self, owner: Name, state: Cleanup) {
        if !state.is_clear() {
            self.left.push((owner, state));
            self.left.sort_unstable_by_key(|(owner, _)| *owner);
        }
    }

    /// The store has answered a release of `owner` with `answer`.
    pub(super) fn hear_release(&mut self, owner: Name, answer: Released) {
        self.left.retain_mut(|(left, state)| {
            if *left == owner {
                state.released(answer == Released::Released);
            }
            !state.is_clear()
        });
    }

    /// The client assumes that no answer comes any more.
    pub(super) fn hear_nothing(&mut self, now: Moment, network: &mut Network) {
        network.forget(self.me);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Acquiring { retry, mut state, sent: Some(sent) } => {
                state.not_answered();
                self.attempted(retry, state, sent, now, Attempt::Failed { undone: false }, network);
            }
            Phase::Holding(mut holding) => {
                holding.renewing = None;
                holding.term.renewal_failed(now, 0);
                self.phase = Phase::Holding(holding);
            }
            phase => unreachable!("nothing is waited for in {phase:?}"),
        }
    }

    /// The answer has come that the client waits for.
    pub(super) fn hear(
        &mut self,
        rules: Rules,
        bounds: Bounds,
        now: Moment,
        network: &mut Network,
        answer: Answer,
    ) {
        network.forget(self.me);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Acquiring { retry, mut state, sent: Some(sent) } => {
                let asked_twice = {
                    let mut earlier = state;
                    earlier.did_nothing();
                    !earlier.is_clear()
                };
                if rules.ends_all_doubt(answer) {
                    state = Cleanup::default();
                }
                match answer {
                    Answer::Granted { remaining, .. } => {
                        state.granted(far(), bounds.ttl().saturating_sub(remaining), now.since(sent));
                    }
                    Answer::Taken { queued } => state.taken(queued.then(far)),
                    _ => state.taken(None),
                }
                let attempt = match answer {
                    Answer::Granted { remaining, .. } => Attempt::Granted { remaining },
                    // The remaining time only decides when to ask again, and in the model that may be at any
                    // time.
                    Answer::Taken { queued } => Attempt::Taken {
                        remaining: Duration::ZERO,
                        undone: false,
                        news: if queued { News::Turn } else { News::None },
                    },
                    Answer::Spent => Attempt::Spent,
                    Answer::Renewed { .. } | Answer::Lost => unreachable!("an answer to another request"),
                };
                self.attempted(retry, state, rules.counted_from(sent, now), now, attempt, network);
                if let (Phase::Holding(holding), Answer::Granted { token, grant, again, .. }) =
                    (&mut self.phase, answer)
                {
                    (holding.token, holding.grant) = (token, grant);
                    holding.after_lost_answer = again && asked_twice;
                }
            }
            Phase::Holding(mut holding) => {
                let sent = holding.renewing.take().expect("a renewal that is waited for");
                if let Answer::Renewed { remaining } = answer {
                    holding.term.renewed(rules.counted_from(sent, now), now, remaining, 0);
                } else {
                    holding.term.lose(LossCause::NotOurs, now);
                }
                self.phase = Phase::Holding(holding);
                self.look(now, network);
            }
            phase => unreachable!("nothing is waited for in {phase:?}"),
        }
    }

    /// The store's queue has granted the key to `owner`.
    pub(super) fn hear_turn(&mut self, rules: Rules, now: Moment, network: &mut Network, turn: Turn) {
        if !self.knows_of(turn.owner) {
            // Nobody waits for it.
            let mut state = Cleanup::default();
            state.given_up(far());
            self.leave(turn.owner, state);
        }
        if !self.uses(turn.owner) {
            return;
        }
        let Phase::Acquiring { retry, state, sent } = &self.phase else { return };
        let Some(term) = retry.turn(rules.counted_from(turn.asked, now), now, 0) else { return };
        let mut state = *state;
        // Two requests can share a tick, but never a real timestamp. So a turn cannot name one that has yet to arrive.
        let answers_the_last =
            sent.is_none_or(|sent| turn.asked >= sent) && !network.carries_attempt(turn.owner);
        state.granted_by_queue(far(), if answers_the_last { far() } else { Moment::default() });
        network.forget(self.me);
        self.phase = Phase::Holding(Holding {
            term,
            state,
            token: turn.token,
            grant: turn.grant,
            renewing: None,
            body: Body::Running,
            after_lost_answer: false,
        });
    }

    fn attempted(
        &mut self,
        mut retry: Retry,
        state: Cleanup,
        sent: Moment,
        now: Moment,
        answer: Attempt,
        network: &mut Network,
    ) {
        self.phase = match retry.answered(sent, now, answer, 0) {
            Next::Enter(term) => Phase::Holding(Holding {
                term,
                state,
                token: 0,
                grant: 0,
                renewing: None,
                body: Body::Running,
                after_lost_answer: false,
            }),
            Next::Again { fresh: false, .. } => Phase::Acquiring { retry, state, sent: None },
            Next::Again { fresh: true, .. } => {
                self.give_up(state, network);
                self.owners += 1;
                Phase::Acquiring { retry, state: Cleanup::default(), sent: None }
            }
            Next::GiveUp(_) => {
                self.give_up(state, network);
                Phase::Idle
            }
        };
    }

    /// The write of this grant has arrived.
    pub(super) fn has_written(&mut self, written: u8) {
        if let Phase::Holding(Holding { grant, body, .. }) = &mut self.phase
            && *grant == written
        {
            *body = Body::Done;
        }
    }

    /// Time has passed. A lease that has run out is lost even if no code looks at it right now, since a term
    /// that is asked later says the same.
    pub(super) fn look(&mut self, now: Moment, network: &mut Network) {
        if let Phase::Holding(holding) = &mut self.phase
            && holding.term.check(now) != Standing::Held
        {
            network.forget(self.me);
            let state = holding.state;
            self.phase = Phase::Lost(state);
        }
    }
}
