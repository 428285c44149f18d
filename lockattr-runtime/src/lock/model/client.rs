//! A model client: the real state machines (`Retry`, `Outstanding`, `Validity`) inside simplified versions of the wait
//! loop, the keeper and the guard. The actions that a client initiates are in `moves.rs`.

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

/// A compact owner: the client, and the sequence number of the owner within that client.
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
    /// How many owners it has created. The last is the current one.
    pub(super) owners: u8,
    pub(super) phase: Phase,
    /// Abandoned owners, with what the store may still hold for them. The client keeps releasing those leases.
    pub(super) left: Vec<(Name, Cleanup)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    Idle,
    Acquiring {
        retry: Retry,
        state: Cleanup,
        /// The send time of the attempt in flight. `None` between attempts.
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
    /// The send time of the renewal in flight.
    pub(super) renewing: Option<Moment>,
    pub(super) body: Body,
    /// Whether a response was lost, and a retry by the same owner returned the same grant.
    after_lost_answer: bool,
}

/// The notification of a grant from the store's queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) owner: Name,
    pub(super) token: u64,
    pub(super) grant: u8,
    pub(super) asked: Moment,
}

/// The progress of the body.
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

    /// Whether its guard reports the lock as held at `now`.
    pub(super) fn believes(&self, now: Moment) -> bool {
        matches!(&self.phase, Phase::Holding(holding) if holding.term.clone().check(now) == Standing::Held)
    }

    /// Whether the client is acquiring, holding or releasing a lease of `owner`.
    pub(super) fn knows_of(&self, owner: Name) -> bool {
        self.uses(owner) || self.left.iter().any(|(left, _)| *left == owner)
    }

    fn uses(&self, owner: Name) -> bool {
        self.name() == owner && self.phase != Phase::Idle
    }

    /// Whether a renewal has moved the deadline of the held lease, with leases of `ttl`.
    pub(super) fn has_renewed(&self, ttl: Duration) -> bool {
        matches!(&self.phase, Phase::Holding(Holding { term: validity, .. }) if validity.stop_at() > validity.entered() + ttl)
    }

    /// Whether the client learned of its grant only by retrying after a lost response.
    pub(super) fn was_told_again(&self) -> bool {
        matches!(self.phase, Phase::Holding(Holding { after_lost_answer: true, .. }))
    }

    /// Models dropping a claim before its grant.
    pub(super) fn give_up(&mut self, mut outstanding: Cleanup, network: &mut Network) {
        network.forget(self.me);
        outstanding.not_answered();
        self.leave(self.name(), outstanding);
    }

    /// Starts releasing whatever the store may hold for `owner`.
    pub(super) fn leave(&mut self, owner: Name, outstanding: Cleanup) {
        if !outstanding.is_clear() {
            self.left.push((owner, outstanding));
            self.left.sort_unstable_by_key(|(owner, _)| *owner);
        }
    }

    /// Handles the store's response to a release of `owner`.
    pub(super) fn hear_release(&mut self, owner: Name, response: Released) {
        self.left.retain_mut(|(left, outstanding)| {
            if *left == owner {
                outstanding.released(response == Released::Released);
            }
            !outstanding.is_clear()
        });
    }

    /// Handles a timeout of the request in flight.
    pub(super) fn hear_nothing(&mut self, now: Moment, network: &mut Network) {
        network.forget(self.me);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Acquiring { retry, state: mut outstanding, sent: Some(sent) } => {
                outstanding.not_answered();
                self.attempted(retry, outstanding, sent, now, Attempt::Failed { undone: false }, network);
            }
            Phase::Holding(mut holding) => {
                holding.renewing = None;
                holding.term.renewal_failed(now, 0);
                self.phase = Phase::Holding(holding);
            }
            phase => unreachable!("nothing is waited for in {phase:?}"),
        }
    }

    /// Handles the response to the request in flight.
    pub(super) fn hear(
        &mut self,
        rules: Rules,
        bounds: Bounds,
        now: Moment,
        network: &mut Network,
        response: Answer,
    ) {
        network.forget(self.me);
        match std::mem::replace(&mut self.phase, Phase::Idle) {
            Phase::Acquiring { retry, state: mut outstanding, sent: Some(sent) } => {
                let was_retried = {
                    let mut earlier = outstanding;
                    earlier.did_nothing();
                    !earlier.is_clear()
                };
                if rules.ends_all_doubt(response) {
                    outstanding = Cleanup::default();
                }
                match response {
                    Answer::Granted { remaining, .. } => {
                        outstanding.granted(far(), bounds.ttl().saturating_sub(remaining), now.since(sent));
                    }
                    Answer::Taken { queued } => outstanding.taken(queued.then(far)),
                    _ => outstanding.taken(None),
                }
                let attempt = match response {
                    Answer::Granted { remaining, .. } => Attempt::Granted { remaining },
                    // The remaining time only determines when to retry, and the model may retry at any time.
                    Answer::Taken { queued } => Attempt::Taken {
                        remaining: Duration::ZERO,
                        undone: false,
                        news: if queued { News::Turn } else { News::None },
                    },
                    Answer::Spent => Attempt::Spent,
                    Answer::Renewed { .. } | Answer::Lost => unreachable!("an answer to another request"),
                };
                self.attempted(retry, outstanding, rules.counted_from(sent, now), now, attempt, network);
                if let (Phase::Holding(holding), Answer::Granted { token, grant, again, .. }) =
                    (&mut self.phase, response)
                {
                    (holding.token, holding.grant) = (token, grant);
                    holding.after_lost_answer = again && was_retried;
                }
            }
            Phase::Holding(mut holding) => {
                let sent = holding.renewing.take().expect("a renewal that is waited for");
                if let Answer::Renewed { remaining } = response {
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
            let mut outstanding = Cleanup::default();
            outstanding.given_up(far());
            self.leave(turn.owner, outstanding);
        }
        if !self.uses(turn.owner) {
            return;
        }
        let Phase::Acquiring { retry, state: outstanding, sent } = &self.phase else { return };
        let Some(validity) = retry.turn(rules.counted_from(turn.asked, now), now, 0) else { return };
        let mut outstanding = *outstanding;
        // Two requests can share a tick, but never a real timestamp. So a turn cannot name one that has yet to arrive.
        let answers_the_last =
            sent.is_none_or(|sent| turn.asked >= sent) && !network.carries_attempt(turn.owner);
        outstanding.granted_by_queue(far(), if answers_the_last { far() } else { Moment::default() });
        network.forget(self.me);
        self.phase = Phase::Holding(Holding {
            term: validity,
            state: outstanding,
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
        outstanding: Cleanup,
        sent: Moment,
        now: Moment,
        response: Attempt,
        network: &mut Network,
    ) {
        self.phase = match retry.answered(sent, now, response, 0) {
            Next::Enter(validity) => Phase::Holding(Holding {
                term: validity,
                state: outstanding,
                token: 0,
                grant: 0,
                renewing: None,
                body: Body::Running,
                after_lost_answer: false,
            }),
            Next::Again { fresh: false, .. } => Phase::Acquiring { retry, state: outstanding, sent: None },
            Next::Again { fresh: true, .. } => {
                self.give_up(outstanding, network);
                self.owners += 1;
                Phase::Acquiring { retry, state: Cleanup::default(), sent: None }
            }
            Next::GiveUp(_) => {
                self.give_up(outstanding, network);
                Phase::Idle
            }
        };
    }

    /// Records that the write made under grant number `written` has arrived.
    pub(super) fn has_written(&mut self, written: u8) {
        if let Phase::Holding(Holding { grant, body, .. }) = &mut self.phase
            && *grant == written
        {
            *body = Body::Done;
        }
    }

    /// Marks an expired lease as lost after a tick. The real code may only notice later, but reaches the same result.
    pub(super) fn look(&mut self, now: Moment, network: &mut Network) {
        if let Phase::Holding(holding) = &mut self.phase
            && holding.term.check(now) != Standing::Held
        {
            network.forget(self.me);
            let outstanding = holding.state;
            self.phase = Phase::Lost(outstanding);
        }
    }
}
